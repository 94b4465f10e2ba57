<!-- Fetches jetcd for scripts/setup-tests. After a change, write the new jars' checksums to jars.sum. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>test.ringd</groupId>
  <artifactId>java-clients</artifactId>
  <version>1</version>
  <dependencyManagement>
    <dependencies>
      <!-- Maven would otherwise mix gRPC's Netty 4.1 with Vert.x's 4.2. -->
      <dependency>
        <groupId>io.netty</groupId>
        <artifactId>netty-bom</artifactId>
        <version>4.2.21.Final</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency>
      <groupId>io.etcd</groupId>
      <artifactId>jetcd-core</artifactId>
      <version>0.8.7</version>
    </dependency>
  </dependencies>
</project>

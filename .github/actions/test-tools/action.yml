name: Test tools
description: Installs what scripts/setup-tests expects to find, in a container of the image rust:bookworm.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: actions/setup-python@v6
    - uses: mamba-org/setup-micromamba@v2
    - shell: bash
      run: |
        apt-get -q update
        apt-get -q install -y --no-install-recommends e2fsprogs fuse3 iproute2 iptables strace
        # Debian's Maven is too old.
        maven=https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz
        curl --fail --silent --show-error "$maven" | tar -xz -C /opt
        ln -s /opt/apache-maven-3.10.3/bin/mvn /usr/local/bin/
        rustup component add clippy rustfmt
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        scripts/setup-tests check-tools --no-skips

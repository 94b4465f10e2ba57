import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import java.util.Scanner;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/** Runs jetcd for the client matrix. tests/blackbox/cluster/client_matrix/clients.rs describes its input and output. */
public record Sessions(String name, String endpoints, long ttl, long deadline, long pauseMs, long revision)
    implements Runnable {
    public static void main(String[] arguments) {
        var in = new Scanner(System.in);
        while (in.hasNext()) {
            new Thread(new Sessions(in.next(), in.next(), in.nextLong(), in.nextLong(), in.nextLong(), in.nextLong()))
                .start();
        }
        System.exit(0);
    }

    private void report(String what, Object detail) {
        System.out.println((name + " " + what + " " + detail).replace('\n', ' '));
    }

    /** Repeats a call until it succeeds, and reports each failure. */
    private <T> T retry(Supplier<Future<T>> call) {
        while (true) {
            try {
                Thread.sleep(pauseMs);
                return call.get().get(deadline, TimeUnit.SECONDS);
            } catch (Exception error) {
                report("call-failed", error);
            }
        }
    }

    @Override
    public void run() {
        var root = ByteSequence.from("root", UTF_8);
        var key = ByteSequence.from(name, UTF_8);
        var urls = ("http://" + endpoints.replace(",", ",http://")).split(",");
        var client = Client.builder().endpoints(urls).user(root).password(root).build();
        long lease = retry(() -> client.getLeaseClient().grant(ttl)).getID();
        report("lease", lease);
        // jetcd also passes on the errors after which it reopens a stream.
        client.getLeaseClient().keepAlive(lease, Observers.<LeaseKeepAliveResponse>builder()
            .onError(error -> report("note", "lease: " + error))
            .onCompleted(() -> report("lease-lost", "no renewal within the TTL"))
            .build());
        client.getWatchClient().watch(key, WatchOption.builder().withRevision(revision).build(),
            response -> response.getEvents().forEach(event -> report("event", event.getKeyValue().getVersion())),
            error -> report("note", "watch: " + error),
            () -> report("watch-ended", "closed"));
        while (true) {
            retry(() -> client.getKVClient().put(key, ByteSequence.EMPTY));
            report("put", "ok");
        }
    }
}

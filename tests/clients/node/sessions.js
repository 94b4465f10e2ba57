// Runs etcd3 for the client matrix. tests/blackbox/cluster/client_matrix/clients.rs describes its input and output.
'use strict';

const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { CircuitState, ConsecutiveBreaker, circuitBreaker, handleWhen } = require('cockatiel');
const { Etcd3, isRecoverableError } = require('etcd3');

// etcd3's default policy for a host, without its deadlock: if the call that tests a half-open breaker has to log in
// again, its repetition waits for that test. A restarted etcd causes that too.
function hostPolicy() {
  const options = { halfOpenAfter: 5000, breaker: new ConsecutiveBreaker(3) };
  const policy = circuitBreaker(handleWhen(isRecoverableError), options);
  return { execute: async call => (policy.state === CircuitState.HalfOpen ? call() : policy.execute(call)) };
}

async function run(name, endpoints, ttl, deadline, pauseMs, revision) {
  const report = (what, detail) => console.log(`${name} ${what} ${detail}`.replaceAll('\n', ' '));

  // Repeats a call until it succeeds, and reports each failure. The deadline includes the client's own retries.
  async function retry(call) {
    for (;;) {
      await sleep(Number(pauseMs));
      const expired = sleep(deadline * 1000).then(() => Promise.reject(new Error('deadline exceeded')));
      try {
        return await Promise.race([call(), expired]);
      } catch (error) {
        report('call-failed', error);
      }
    }
  }

  const client = new Etcd3({
    hosts: endpoints.split(','),
    auth: { username: 'root', password: 'root' },
    faultHandling: { host: hostPolicy },
    defaultCallOptions: call => (call.isStream ? {} : { deadline: Date.now() + deadline * 1000 }),
  });
  const lease = await retry(async () => {
    const requested = client.lease(Number(ttl));
    await requested.grant();
    return requested;
  });
  report('lease', await lease.grant());
  lease.on('lost', error => report('lease-lost', error));
  const watcher = client.watch().key(name).startRevision(revision).watcher();
  watcher.on('put', pair => report('event', pair.version));
  watcher.on('error', error => report('watch-ended', error));
  for (;;) {
    await retry(() => client.put(name).value('').exec());
    report('put', 'ok');
  }
}

createInterface({ input: process.stdin })
  .on('line', line => run(...line.split(' ')))
  .on('close', () => process.exit());

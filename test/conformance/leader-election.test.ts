import assert from 'node:assert/strict';
import { kubeconfig } from '@hayate/local/api/server.ts';
import { systemClock } from '@hayate/operator/kube/clock.ts';
import { type Lease, leaseResource } from '@hayate/operator/kube/leader/lease.ts';
import { startOperator } from '@hayate/operator/main.ts';
import { CrashProxy } from './crash-proxy.ts';
import { fastClock, manifest, Rig } from './rig.ts';

describe('operators that share a lease', () => {
  let rig: Rig;
  let operators: Replica[];

  beforeEach(async () => {
    rig = await Rig.start();
    operators = [];
  });

  afterEach(async () => {
    await Promise.all(operators.map((operator) => operator.close()));
    await rig.close();
  });

  /** An operator replica. `release` is the name of its lease. */
  class Replica {
    readonly messages: string[] = [];
    isLost = false;
    othersAtLoss = 0;
    readonly #stop = new AbortController();
    readonly #started: Promise<{ close(): Promise<void> }>;

    constructor(
      identity: string,
      release = 'hayate-operator',
      namespace?: string,
      clock = systemClock,
      config = rig.kubeconfig,
    ) {
      const note = (_: unknown, message?: string) => this.messages.push(message ?? '');
      this.#started = startOperator({
        kubeconfig: config,
        workerImage: `${release}:1`,
        namespace,
        lease: { namespace: namespace ?? 'default', name: release, identity },
        clock,
        log: { debug() {}, info: note, warn: note },
        signal: this.#stop.signal,
        onLost: () => {
          this.isLost = true;
          this.othersAtLoss = operators.filter((other) => other !== this && other.has('acquired leadership')).length;
        },
      });
      operators.push(this);
    }

    has(part: string): boolean {
      return this.messages.some((message) => message.includes(part));
    }

    until(part: string, timeoutMs?: number): Promise<void> {
      return rig.until(`"${part}" in ${JSON.stringify(this.messages)}`, () => this.has(part), timeoutMs);
    }

    async close(): Promise<void> {
      this.#stop.abort();
      await (await this.#started).close();
    }
  }

  const holder = async () =>
    (await rig.client.get<Lease>(leaseResource, 'default', 'hayate-operator')).spec?.holderIdentity;

  it('fail over when the leader stops', async () => {
    const first = new Replica('a');
    await first.until('the operator is running');
    const second = new Replica('b');
    await second.until('another replica is the leader');
    await rig.apply(manifest('vgg'));
    await rig.untilPods('vgg-w0-a1', 'vgg-w1-a1');
    assert.equal(await holder(), 'a');
    await first.close();
    await second.until('the operator is running');
    assert.equal(await holder(), 'b');
    await rig.runAll('vgg', 'vgg-w0-a1', 'vgg-w1-a1');
    assert.equal(first.isLost, false, 'releasing the lease does not count as losing it');
  });

  it('stop writing if they cannot renew the lease, before another replica acquires it', async () => {
    const proxy = new CrashProxy(rig.api.url, 8, 'before');
    try {
      const cutOff = new Replica('a', 'hayate-operator', undefined, fastClock, kubeconfig(await proxy.listen()));
      await cutOff.until('the operator is running');
      const next = new Replica('b', 'hayate-operator', undefined, fastClock);
      // The first replica renews its lease until the proxy fails. The lease then expires, after about 9 s in all.
      await next.until('the operator is running', 60_000);
      assert.deepEqual([cutOff.isLost, cutOff.othersAtLoss], [true, 0]);
    } finally {
      proxy.close();
    }
  });

  it('abort a write that is in flight when the lease runs out, and send no write afterwards', async () => {
    const isLease = (url: URL) => url.pathname.endsWith('/leases/hayate-operator');
    const writes: string[] = [];
    const proxy = new CrashProxy(rig.api.url, Number.POSITIVE_INFINITY, 'before', (method, url) => {
      if (method !== 'GET' && !isLease(url)) writes.push(url.pathname);
    });
    const isCreatingPod = () => [...proxy.stalledPaths].some((path) => path.endsWith('/pods'));
    try {
      const leader = new Replica('a', 'hayate-operator', undefined, fastClock, kubeconfig(await proxy.listen()));
      await leader.until('the operator is running');
      proxy.stalls = (method, url) => method === 'POST' && url.pathname.endsWith('/pods');
      await rig.apply(manifest('vgg'));
      await rig.until('the creation of a pod', isCreatingPod);
      const writeCount = writes.length;
      proxy.stalls = (_method, url) => isLease(url);
      await rig.until('the abort of the creation', () => !isCreatingPod());
      assert.ok(leader.isLost);
      await rig.edit('vgg', { suspend: true });
      await leader.until('vgg/status: this replica may no longer be the leader');
      assert.deepEqual(writes.slice(writeCount), []);
    } finally {
      proxy.close();
    }
  });

  it('let the first of two conflicting releases run, and log the conflict', async () => {
    const first = new Replica('a');
    await first.until('the operator is running');
    const other = new Replica('x', 'other');
    await other.until('another release already runs the jobs of this cluster (lease default/hayate-operator)');
    await rig.apply(manifest('vgg'));
    await rig.untilPods('vgg-w0-a1', 'vgg-w1-a1');
    await first.close();
    await other.until('the operator is running');
  });

  it('defer to a namespaced operator for its namespace', async () => {
    const local = new Replica('x', 'team', 'default');
    await local.until('the operator is running');
    const global = new Replica('a');
    await global.until('namespaces managed by other operators');
    await rig.apply(manifest('vgg'));
    await rig.untilPods('vgg-w0-a1', 'vgg-w1-a1');
    assert.deepEqual(
      rig.pods().map((pod) => pod.spec.containers[0]?.image),
      ['team:1', 'team:1'],
    );
  });
});

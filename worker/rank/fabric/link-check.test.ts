import assert from 'node:assert/strict';
import { setImmediate } from 'node:timers/promises';
import * as fc from 'fast-check';
import { blame } from '../../membership/blame.ts';
import type { NetworkFacts } from './diagnosis.ts';
import { LinkCheck } from './link-check.ts';

const timeout = { class: 'allReduceTimeout', message: 'the all-reduce did not complete' };

/** Node n has the addresses `n.0` and `n.1`, one on each rail, and the adapters mlx5_0 to mlx5_2. */
interface Cluster {
  /** Addresses whose link is cut. */
  cut?: readonly string[];
  /** For example `2.mlx5_0`. */
  down?: readonly string[];
}

/**
 * Checks the links of all ranks in the state `after`. They have connected in the state `before`, if it is given.
 * @param nodes the node of each worker, or the number of workers if each has its own
 */
async function verdict(
  nodes: number | number[],
  gpus: number,
  before: Cluster | undefined,
  after: Cluster,
  network = 'IB',
) {
  let cluster = before ?? after;
  const placement = typeof nodes === 'number' ? [...Array(nodes).keys()] : nodes;
  const workers = placement.length;
  const worldSize = workers * gpus;
  const nodeOf = (rank: number) => placement[Math.floor(rank / gpus)]!;
  const table = Array.from({ length: worldSize }, (_, rank) => ({
    node: typeof nodes === 'number' ? undefined : String(nodeOf(rank)),
    ncclHosts: [0, 1].map((rail) => `${nodeOf(rank)}.${rail}`),
  }));
  let probes = 0;
  const checks = table.map((_, rank) => {
    const fabric = (): NetworkFacts => {
      const adapters = ['mlx5_0', 'mlx5_1', 'mlx5_2'].map((name) => {
        return { name, isEfa: false, isActive: !cluster.down?.includes(`${nodeOf(rank)}.${name}`) };
      });
      const log = [
        'NCCL INFO NET/IB : Using [0]mlx5_0:1/IB [1]mlx5_1:1/IB [RO]; OOB eth0:10.0.0.1<0>',
        `NCCL INFO Using network ${network}`,
      ];
      const host = { hasDevice: true, adapters, hasVerbs: true, memlockBytes: Infinity };
      return { rank, workers, requireRdma: false, log, settings: {}, hosts: [], host };
    };
    const reaches = async (host: string) => {
      probes++;
      if (host.startsWith(`${nodeOf(rank)}.`)) return true;
      return !cluster.cut?.some((cut) => cut === host || cut === `${nodeOf(rank)}.${host.at(-1)}`);
    };
    const check = new LinkCheck({ rank, worldSize, processesPerWorker: gpus }, fabric, reaches);
    check.connecting(table);
    if (before !== undefined) check.connected();
    return check;
  });
  await setImmediate();
  [cluster, probes] = [after, 0];
  const reports = await Promise.all(checks.map((check) => check.run()));
  assert.ok(probes <= 4 * workers);
  // A cut link can leave any rank one step behind.
  const members = reports.map((links, rank) => ({
    rank,
    node: table[rank]!.node,
    step: rank === 1 ? 4 : 5,
    isSilent: false,
    links,
  }));
  return blame(timeout, members);
}

const classAndRank = ({ class: cause, blamedRank }: Awaited<ReturnType<typeof verdict>>) => [cause, blamedRank];
const ordinaryHang = ['allReduceTimeout', 1];

describe('the check of the links', () => {
  it('names the node that has lost a rail, among three or more', async () => {
    const cases = [fc.integer({ min: 3, max: 40 }), fc.constantFrom(1, 2, 8), fc.nat(), fc.nat(1)] as const;
    await fc.assert(
      fc.asyncProperty(...cases, async (nodes, gpus, any, rail) => {
        const found = await verdict(nodes, gpus, {}, { cut: [`${any % nodes}.${rail}`] });
        assert.deepEqual(classAndRank(found), ['networkFailed', (any % nodes) * gpus]);
      }),
    );
  });

  it('never blames a healthy node if several are cut off', async () => {
    await fc.assert(
      fc.asyncProperty(fc.uniqueArray(fc.nat(7), { minLength: 2 }), async (nodes) => {
        const found = await verdict(8, 1, {}, { cut: nodes.map((node) => `${node}.0`) });
        assert.deepEqual(classAndRank(found), ['networkFailed', undefined]);
      }),
    );
  });

  it('names both ends if there are only two nodes', async () => {
    const { blamedRank, message } = await verdict(2, 8, {}, { cut: ['1.0'] });
    assert.equal(blamedRank, undefined);
    assert.match(message, /^the network is cut between the nodes of ranks 0, 8: rank 0 cannot reach rank 8 at 1.0, /);
    assert.match(message, /the all-reduce did not complete$/);
  });

  it('names the node and the adapter whose port has gone down, also among two', async () => {
    const found = await verdict(2, 8, {}, { down: ['1.mlx5_1'] });
    assert.deepEqual(classAndRank(found), ['networkFailed', 8]);
    assert.match(found.message, /^the port of mlx5_1 on the node of rank 8 has gone down/);
  });

  it('blames no node if ports have gone down on several, as when a switch fails', async () => {
    const found = await verdict(8, 8, {}, { down: [0, 1, 2, 3, 4, 5, 6, 7].map((node) => `${node}.mlx5_1`) });
    assert.deepEqual(classAndRank(found), ['networkFailed', undefined]);
    assert.match(found.message, /^the ports of mlx5_1 have gone down on 8 nodes, at ranks 0, 8, .*switch/);
  });

  it('names a node that has several workers, however they are placed', async () => {
    const cases = [fc.array(fc.nat(7), { minLength: 2, maxLength: 64, size: 'max' }), fc.nat(), fc.boolean()] as const;
    await fc.assert(
      fc.asyncProperty(...cases, async (placement, any, isPort) => {
        const [node, nodes] = [placement[any % placement.length]!, new Set(placement).size];
        fc.pre(nodes > 1);
        const found = await verdict(placement, 1, {}, isPort ? { down: [`${node}.mlx5_0`] } : { cut: [`${node}.0`] });
        assert.equal(placement[found.blamedRank ?? -1], isPort || nodes > 2 ? node : undefined);
      }),
    );
  });

  it('does not take three workers on two nodes for three nodes', async () => {
    assert.deepEqual(classAndRank(await verdict([0, 0, 1], 4, {}, { cut: ['0.0'] })), ['networkFailed', undefined]);
  });

  it('does not blame a hang on what never worked or is not used', async () => {
    const broken = { cut: ['1.0', '2.1'], down: ['2.mlx5_0'] };
    assert.deepEqual(classAndRank(await verdict(3, 2, broken, broken)), ordinaryHang);
    assert.deepEqual(classAndRank(await verdict(3, 2, {}, { down: ['2.mlx5_2'] })), ordinaryHang);
    assert.deepEqual(classAndRank(await verdict(3, 2, {}, { down: ['2.mlx5_0'] }, 'Socket')), ordinaryHang);
  });

  it('names a node that keeps the ranks from connecting, by its first address', async () => {
    assert.deepEqual(classAndRank(await verdict(3, 2, undefined, { cut: ['2.0'] })), ['networkFailed', 4]);
    assert.deepEqual(classAndRank(await verdict(3, 2, undefined, { cut: ['2.1'] })), ordinaryHang);
  });

  it('reports a node that does not answer rank 0 either as lost', () => {
    const links = { unreachable: [{ rank: 2, host: '2.0' }], downAdapters: [] };
    const members = [0, 1].map((rank) => ({ rank, step: 5, isSilent: false, links }));
    assert.deepEqual(classAndRank(blame(timeout, [...members, { rank: 2, step: 5, isSilent: true }])), ['peerLost', 2]);
  });
});

import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import {
  allowancesOf,
  capacityOf,
  defaultBudgetOf,
  describeAccount,
  nominalBytesOf,
  poolBytesOf,
} from './device-memory.ts';

const gib = 2 ** 30;
const h100 = { totalBytes: 79 * gib };
const withConvolutions = (bytes: number) => ({ bytes, omitsConvolutionWorkspaces: true });
const oneRank = { worldSize: 1, ranksPerPod: 1 };
const fourNodes = { worldSize: 32, ranksPerPod: 8 };

describe("the account of a GPU's memory", () => {
  it('has an allowance for each communicator that the ranks may need', () => {
    const ranks = [oneRank, { worldSize: 8, ranksPerPod: 8 }, { worldSize: 4, ranksPerPod: 1 }, fourNodes];
    const gibibytes = ranks.map((each) => allowancesOf(h100, each).communicatorsBytes / gib);
    assert.deepEqual(gibibytes, [0, 1.5, 1.5, 4.5]);
  });

  it('is the same for GPUs of one model, whatever their driver reports', () => {
    assert.deepEqual(
      [79.1, 79.18, 7.6].map((gibibytes) => nominalBytesOf(gibibytes * gib) / gib),
      [79, 79, 7.5],
    );
  });

  it('budgets 90 % of a GPU, unless the allowances or a limit leave less', () => {
    assert.equal(defaultBudgetOf(h100, fourNodes), Math.floor(71.1 * gib));
    assert.equal(defaultBudgetOf({ ...h100, limitBytes: 20 * gib }, fourNodes), 20 * gib);
    // 1.25 GiB for the context, 2.5 % for executables, and 3 % for each of three communicators.
    assert.equal((defaultBudgetOf({ totalBytes: 40 * gib }, fourNodes) / gib).toFixed(2), '34.15');
  });

  it('never gives the pool what other processes hold, or what the allowances need', () => {
    const share = fc.double({ min: 0, max: 1, noNaN: true });
    const job = fc.record({
      totalBytes: fc.integer({ min: 4, max: 288 }).map((gibibytes) => gibibytes * gib),
      ranks: fc.constantFrom(oneRank, fourNodes),
      freeShare: share,
      plannedShare: share,
      omitsConvolutionWorkspaces: fc.boolean(),
    });
    fc.assert(
      fc.property(job, ({ totalBytes, ranks, freeShare, plannedShare, omitsConvolutionWorkspaces }) => {
        const { contextBytes, executablesBytes, communicatorsBytes } = allowancesOf({ totalBytes }, ranks);
        const freeBytes = Math.floor(freeShare * totalBytes);
        const plannedBytes = Math.floor(plannedShare * totalBytes);
        const capacityBytes = capacityOf({ totalBytes }, ranks, freeBytes);
        const poolBytes = poolBytesOf({ bytes: plannedBytes, omitsConvolutionWorkspaces }, capacityBytes);
        const laterBytes = poolBytes + executablesBytes + communicatorsBytes;
        assert.ok(laterBytes <= freeBytes && laterBytes + contextBytes <= totalBytes);
        assert.ok(poolBytes >= Math.min(plannedBytes, capacityBytes));
      }),
    );
  });

  it('leaves most of a GPU to others if the plan is small, and shares what a large one leaves', () => {
    const pools = [0, 0.5, 8, 40, 68].map(
      (gibibytes) => poolBytesOf(withConvolutions(gibibytes * gib), 72 * gib) / gib,
    );
    assert.deepEqual(pools, [2, 2.5625, 28, 56, 70]);
  });

  it('grows for the autotuning of a large op, up to the capacity', () => {
    const pools = [5, 30, 80].map(
      (autotuningGib) => poolBytesOf(withConvolutions(8 * gib), 72 * gib, autotuningGib * gib) / gib,
    );
    assert.deepEqual(pools, [28, 30, 72]);
  });

  it('names every size', () => {
    const pool = { poolBytes: 68 * gib, peakBytes: 63 * gib, collectiveBytes: 9 * gib };
    assert.equal(
      describeAccount({ ...h100, ...pool, ...allowancesOf(h100, fourNodes) }),
      "of the GPU's 79.0 GiB, a pool of 68.0 GiB holds the plan's 63.0 GiB, with 9.00 GiB for collectives; " +
        'outside it are 1.25 GiB for the CUDA context, 1.98 GiB for executables, 4.50 GiB for NCCL',
    );
  });
});

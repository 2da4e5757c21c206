import assert from 'node:assert/strict';
import { runtimeBytes, stateHostBytes } from './host-memory.ts';
import type { Machine } from './machine.ts';
import type { PlannedSharding } from './planned-sharding.ts';

const mib = 2 ** 20;

describe('the host memory for a frozen base model', () => {
  /** One matrix of 600 MiB in bfloat16. */
  function mibOn(device: Machine['device']): number {
    const initializers = { tensors: [], frozen: [{ name: 'table', shape: [300, mib], initialization: 0 }] };
    const sharding = { shards: 1, frozenShards: 1, weights: new Set() } as unknown as PlannedSharding;
    const machine = { worldSize: 1, ranksPerPod: 1, device, precision: 'bfloat16' } as Machine;
    const bytes = stateHostBytes({ initializers, sharding, baseWeights: new Set(['table']) }, machine);
    return (bytes - runtimeBytes[device]) / mib;
  }

  it('has the staging buffer, and two read buffers of 16 MiB for each of eight threads', () =>
    assert.equal(mibOn('cpu'), 600 + 256));

  it("has XLA's pinned pool on a GPU, which is a power of two", () => assert.equal(mibOn('gpu'), 600 + 256 + 1024));
});

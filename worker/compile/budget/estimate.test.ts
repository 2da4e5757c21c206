import assert from 'node:assert/strict';
import { gpuModelOf } from '../../engine/gpu-models.ts';
import { machineOf } from '../machine.ts';
import { plainStrategy, type Strategy } from '../strategy.ts';
import { type Candidate, canRun, isBetter, unmetConstraints } from './estimate.ts';

const machine = machineOf(
  { budgetBytes: 100, pod: { memoryBytes: 100, hasSharedStorage: false } },
  undefined,
  'float32',
);

function candidate(changes: Partial<Candidate> = {}, sharding: Strategy['sharding'] = 'None'): Candidate {
  return {
    strategy: { ...plainStrategy, sharding },
    deviceBytes: 100,
    residentBytes: 0,
    hostBytes: 100,
    needsSharedStorage: false,
    computeSeconds: 1,
    exposedSeconds: 9,
    recomputedFraction: 0,
    ...changes,
  };
}

function assertBetter(better: Candidate, worse: Candidate): void {
  assert.deepEqual([isBetter(better, worse, machine), isBetter(worse, better, machine)], [true, false]);
}

describe('the policy of the planner', () => {
  it('names the constraints that a strategy violates, of which only host memory lets a job start', () => {
    const violations = [{}, { deviceBytes: 101 }, { needsSharedStorage: true }, { hostBytes: 101 }].map((changes) => [
      unmetConstraints(candidate(changes), machine).join(),
      canRun(candidate(changes), machine),
    ]);
    assert.deepEqual(violations, [
      ['', true],
      ['deviceMemory', false],
      ['sharedStorage', false],
      ['hostMemory', true],
    ]);
  });

  it('prefers meeting a constraint to any speed', () => {
    for (const violation of [{ deviceBytes: 101 }, { needsSharedStorage: true }, { hostBytes: 101 }])
      assertBetter(candidate(), candidate({ ...violation, exposedSeconds: 0 }));
    assertBetter(candidate({ hostBytes: 900 }), candidate({ needsSharedStorage: true }));
  });

  it('prefers clearly less host memory if there is too little for both', () => {
    assertBetter(candidate({ hostBytes: 200 }), candidate({ hostBytes: 300, exposedSeconds: 0 }));
    assertBetter(candidate({ hostBytes: 210, exposedSeconds: 0 }), candidate({ hostBytes: 200 }));
  });

  it('shards for speed only above a gain of 10 %', () => {
    assertBetter(candidate(), candidate({ exposedSeconds: 8.1 }, 'Optimizer'));
    assertBetter(candidate({ exposedSeconds: 8 }, 'Optimizer'), candidate());
  });

  it('prefers less computation if the network hides the difference', () => {
    assertBetter(candidate(), candidate({ computeSeconds: 1.3, exposedSeconds: 8.6 }));
    assertBetter(candidate({ computeSeconds: 1.3, exposedSeconds: 8 }), candidate());
  });
});

describe('machineOf', () => {
  it('takes the links from the options, the spec and the GPU, in that order', () => {
    const linkOf = (options: object, gpu: string) => machineOf(options, gpuModelOf(gpu), 'bfloat16').link;
    assert.equal(linkOf({}, 'NVIDIA H100').bitsPerSecond, 25e9);
    assert.equal(linkOf({ bitsPerSecond: 1e11 }, 'NVIDIA H100').bitsPerSecond, 1e11);
    assert.equal(linkOf({ bitsPerSecond: 1e11, link: { bitsPerSecond: 1e9 } }, 'NVIDIA H100').bitsPerSecond, 1e9);
    assert.ok(linkOf({}, 'NVIDIA H100').localBitsPerSecond > 10 * linkOf({}, 'NVIDIA L4').localBitsPerSecond);
  });
});

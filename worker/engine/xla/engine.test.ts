import assert from 'node:assert/strict';
import type { Computation } from '../computation.ts';
import { type CompileProgress, type EngineSettings, type ExecutableStore, segmentKernel } from '../engine.ts';
import { roundToHalves, widenBfloat16 } from '../host-kernels.ts';
import { withCompiledUpdates } from '../testing/compiled-updates.ts';
import { engineContract } from '../testing/engine-contract.ts';
import { openTestEngine } from '../testing/test-engines.ts';
import { precisionProblem } from './open.ts';

const matrix = { shape: [2, 2], type: 'f32' } as const;
const binary = (kernel: string, origin = 'dense1'): Computation => ({
  values: [matrix, matrix],
  parameters: [0],
  calls: [{ kernel, inputs: { a: 0, b: 0 }, attrs: {}, outputs: [1], origin }],
  results: [1],
  updates: [],
});

/** Compiles on a new engine, and returns the final progress. */
async function compile(
  computations: Computation[],
  cache: Map<string, Uint8Array>,
  settings?: Partial<EngineSettings>,
) {
  const store: ExecutableStore = {
    get: async (key) => cache.get(key),
    put: async (key, bytes) => void cache.set(key, bytes),
  };
  const reports: CompileProgress[] = [];
  const engine = await openTestEngine('xla', settings);
  try {
    await engine.compiler?.compile(computations, { store, onProgress: (progress) => reports.push(progress) });
  } finally {
    engine.dispose();
  }
  return reports.at(-1);
}

describe('xla engine @native', () => {
  describe('contract', () =>
    engineContract(async () => withCompiledUpdates(await openTestEngine('xla')), { updatesSlices: false }));

  for (const type of ['f32', 'bf16'] as const)
    it(`reads and overwrites ranges of a ${type} buffer on the CPU, and nothing beyond it`, async () => {
      const engine = await openTestEngine('xla', { device: 'cpu' });
      const buffer = engine.upload(Float32Array.of(1, 2, 3, 4), [4], 'float32', type);
      engine.compiler!.writeRange(buffer, 2, Float32Array.of(7));
      const part = new Float32Array(3);
      engine.send(buffer, part, 1);
      assert.deepEqual(part, Float32Array.of(2, 7, 4));
      assert.throws(() => engine.compiler!.writeRange(buffer, 2, part), /the range exceeds the buffer/);
      engine.dispose();
    });

  it('compiles equal computations once, and again only for other settings or an unusable cache entry', async () => {
    const cache = new Map<string, Uint8Array>();
    const computations = [binary('BatchMatMul'), binary('BatchMatMul', 'dense2'), binary('Add')];
    assert.deepEqual(await compile(computations, cache), { done: 2, cached: 0, total: 2 });
    assert.equal((await compile(computations, cache))?.cached, 2);
    assert.equal((await compile(computations, cache, { precision: 'bfloat16' }))?.cached, 1);
    for (const [key, bytes] of cache) cache.set(key, bytes.subarray(0, 50));
    assert.equal((await compile(computations, cache))?.cached, 0);
    assert.equal((await compile(computations, cache))?.cached, 2);
  });

  it('runs the copies of an executable that was loaded from the cache', async () => {
    const cache = new Map<string, Uint8Array>();
    await compile([binary('Add')], cache);
    const computations = [binary('Add'), binary('Add', 'dense2')];
    const engine = await openTestEngine('xla');
    await engine.compiler?.compile(computations, {
      store: { get: async (key) => cache.get(key), put: async () => {} },
    });
    const input = engine.upload(Float32Array.of(1, 2, 3, 4), [2, 2], 'float32');
    for (const computation of computations) {
      const [sum] = engine.run(
        { kernel: segmentKernel, attrs: { computation }, inputs: { tensors: [0] }, outputs: [1] },
        { tensors: [input] },
      );
      assert.deepEqual([...engine.read(sum!)], [2, 4, 6, 8]);
    }
    engine.dispose();
  });

  it('names the kernel and the layer if there is no lowering', async () => {
    await assert.rejects(compile([binary('NoSuchKernel', 'head')], new Map()), ({ message }: Error) => {
      return message.includes('NoSuchKernel') && message.includes('head');
    });
  });
});

describe('bfloat16', () => {
  it('rounds to nearest, ties to even', () => {
    const ulp = 2 ** -7;
    const values = Float32Array.of(1 + ulp / 2, 1 + 1.5 * ulp, -1 - 0.51 * ulp, 3.4e38, Number.NaN);
    assert.deepEqual(
      [...widenBfloat16(roundToHalves(values, 'bfloat16'))],
      [1, 1 + 2 * ulp, -1 - ulp, Infinity, Number.NaN],
    );
  });

  it('is refused on a GPU before Ampere', () => {
    const gpu = { platform: 'cuda', deviceName: 'Tesla T4', computeCapability: 7.5 } as const;
    const settings = { device: 'gpu', precision: 'bfloat16' } as const;
    assert.match(precisionProblem(gpu, settings) ?? '', /Tesla T4 has compute capability 7\.5; set it to Float32/);
    assert.equal(precisionProblem({ ...gpu, computeCapability: 8 }, settings), undefined);
    assert.equal(precisionProblem(gpu, { ...settings, precision: 'tf32' }), undefined);
  });
});

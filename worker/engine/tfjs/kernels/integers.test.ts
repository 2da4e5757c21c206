import assert from 'node:assert/strict';
import type { Engine } from '../../engine.ts';
import type { KernelCall } from '../../kernel-call.ts';
import { openEngine } from '../../open.ts';
import type { Handle, HostData } from '../../tensor.ts';

describe('wasm kernels on integers and booleans', () => {
  let engine: Engine;
  before(async () => {
    engine = await openEngine('wasm');
  });

  function run(
    kernel: string,
    attrs: KernelCall['attrs'],
    inputs: Readonly<Record<string, HostData>>,
    shape?: number[],
  ) {
    const handles = Object.entries(inputs).map(([name, data], at) => {
      const dtype = data instanceof Int32Array ? 'int32' : 'float32';
      return [name, engine.upload(data, (at === 0 ? shape : undefined) ?? [data.length], dtype)] as const;
    });
    const [out] = engine.run({ kernel, attrs, inputs: {}, outputs: [] }, Object.fromEntries(handles)) as [Handle];
    const values = [...engine.read(out)];
    for (const handle of [out, ...handles.map(([, each]) => each)]) engine.free(handle);
    return values;
  }

  it('cast nonzero values to true', () => {
    assert.deepEqual(run('Cast', { dtype: 'bool' }, { x: Int32Array.of(0, 1, 2, 256, -1) }), [0, 1, 1, 1, 1]);
    assert.deepEqual(run('Cast', { dtype: 'bool' }, { x: Float32Array.of(0, 0.3, -0.3, 256) }), [0, 1, 1, 1]);
  });

  it('clip integers', () => {
    const limits = { clipValueMin: -2, clipValueMax: 2 };
    assert.deepEqual(run('ClipByValue', limits, { x: Int32Array.of(-5, -2, 0, 1, 7) }), [-2, -2, 0, 1, 2]);
  });

  it('report an out-of-range embedding index', () => {
    const inputs = { x: new Float32Array(6), indices: Int32Array.of(1, 3) };
    const gather = () => run('GatherV2', { axis: 0, batchDims: 0 }, inputs, [3, 2]);
    assert.throws(gather, /the index 3 is not in 0 … 2; inputDim of an embedding must be greater than every index/);
  });
});

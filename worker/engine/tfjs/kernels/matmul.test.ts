import assert from 'node:assert/strict';
import { openEngine } from '../../open.ts';
import { elementsOf, type Handle } from '../../tensor.ts';

describe('BatchMatMul on WASM', () => {
  // Matrix i of an operand is filled with i + 1, so each product identifies the two matrices that it came from.
  const cases = [
    { a: [2, 3], b: [2, 1], products: [1, 2, 3, 8, 10, 12] },
    { a: [2, 1], b: [1, 3], products: [1, 2, 3, 2, 4, 6] },
    { a: [3], b: [2, 3], products: [1, 4, 9, 4, 10, 18] },
  ];

  for (const { a, b, products } of cases) {
    for (const size of [2, 16]) {
      it(`broadcasts batches [${a.join(', ')}] and [${b.join(', ')}] of ${size} × ${size} matrices`, async () => {
        const engine = await openEngine('wasm');
        const area = size * size;
        const operand = (batch: number[]) => {
          const data = Float32Array.from({ length: elementsOf(batch) * area }, (_, at) => Math.floor(at / area) + 1);
          return engine.upload(data, [...batch, size, size], 'float32');
        };
        const inputs = { a: operand(a), b: operand(b) };
        const call = { kernel: 'BatchMatMul', inputs: { a: 0, b: 1 }, attrs: {}, outputs: [] };
        const [out] = engine.run(call, inputs) as [Handle];
        const expected = products.flatMap((product) => Array.from({ length: area }, () => size * product));
        assert.deepEqual(out.shape, [2, 3, size, size]);
        assert.deepEqual([...engine.read(out)], expected);
        for (const handle of [inputs.a, inputs.b, out]) engine.free(handle);
      });
    }
  }
});

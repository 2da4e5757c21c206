import assert from 'node:assert/strict';
import type { TensorType } from '../../computation.ts';
import type { BufferId, PjrtClient } from './client.ts';
import { openPjrtClient } from './open.ts';

const device = process.env['HAYATE_TEST_DEVICE'] === 'gpu' ? 'gpu' : 'cpu';
const vector: TensorType = { type: 'f32', shape: [3] };
const accumulate = `func.func @main(%sum: tensor<3xf32> {tf.aliasing_output = 1 : i32}, %x: tensor<3xf32>)
    -> (tensor<3xf32>, tensor<3xf32>) {
  %square = stablehlo.multiply %x, %x : tensor<3xf32>
  %next = stablehlo.add %sum, %x : tensor<3xf32>
  return %square, %next : tensor<3xf32>, tensor<3xf32>
}`;

describe(`PJRT client ${device === 'gpu' ? '@gpu' : '@native'}`, function () {
  this.timeout(60_000);
  let client: PjrtClient;
  beforeEach(() => {
    client = openPjrtClient(device, process.env);
  });
  afterEach(() => client.dispose());

  const upload = (...values: number[]) => client.upload(Float32Array.from(values), vector);
  function read(buffer: BufferId): number[] {
    const target = new Float32Array(new SharedArrayBuffer(16), 4);
    client.wait(client.download(buffer, target));
    return [...target];
  }

  it('compiles concurrently, and updates a donated buffer in place', async () => {
    for (const executable of await Promise.all([1, 2].map(() => client.compile(accumulate, {})))) {
      const sum = upload(10, 20, 30);
      const address = client.addressOf(sum);
      const outputs = client.execute(executable, [sum, upload(1, 2, 3)]);
      client.destroy(sum);
      assert.deepEqual(outputs.flatMap(read), [1, 4, 9, 11, 22, 33]);
      assert.equal(client.addressOf(outputs[1] as BufferId), address);
    }
  });

  it('downloads the old values of a buffer that is donated immediately', () => {
    const executable = client.compileSync(accumulate, {});
    const one = upload(1, 1, 1);
    let sum = upload(0, 0, 0);
    const downloads = Array.from({ length: 200 }, () => {
      const target = new Float32Array(3);
      const transfer = client.download(sum, target);
      const [, next] = client.execute(executable, [sum, one]);
      client.destroy(sum);
      sum = next as BufferId;
      return { target, transfer };
    });
    for (const [step, { target, transfer }] of downloads.entries()) {
      client.wait(transfer);
      assert.ok(client.arrived(transfer));
      assert.equal(target[0], step);
    }
  });

  it('copies uploaded data before it returns', () => {
    for (const length of [0, 1, 1 << 22]) {
      const data = new Uint8Array(length).fill(7);
      const buffer = client.upload(data, { type: 'ui8', shape: [length] });
      client.wait(client.download(buffer, data.fill(0)));
      assert.ok(data.every((value) => value === 7));
    }
  });

  it('loads an executable that another client serialized', () => {
    const other = openPjrtClient(device, process.env);
    const bytes = other.serialize(other.compileSync(accumulate, {}));
    other.dispose();
    assert.equal(other.fingerprint, client.fingerprint);
    const outputs = client.execute(client.deserialize(bytes), [upload(1, 1, 1), upload(1, 2, 3)]);
    assert.deepEqual(outputs.flatMap(read), [1, 4, 9, 2, 3, 4]);
  });

  it('passes options to XLA', () => {
    client.compileSync(accumulate, {
      xla_gpu_exclude_nondeterministic_ops: true,
      xla_backend_optimization_level: 1,
      xla_dump_hlo_module_re: 'none',
    });
    assert.throws(() => client.compileSync(accumulate, { xla_unknown: true }), /xla_unknown/);
  });

  it('rejects invalid text, wrong sizes and use after free', async () => {
    await assert.rejects(client.compile('func.func @main(', {}), { code: 'kernelFailed' });
    assert.throws(() => upload(1, 2), /f32\[3\] has 12 bytes, but got 8/);
    const buffer = upload(1, 2, 3);
    assert.throws(() => client.download(buffer, new Float32Array(2)), { code: 'kernelFailed' });
    client.destroy(buffer);
    assert.throws(() => read(buffer), /unknown buffer/);
    client.dispose();
    assert.throws(() => upload(1, 2, 3), /disposed/);
  });

  it('measures the time between marks', () => {
    const start = client.mark();
    client.execute(client.compileSync(accumulate, {}), [upload(1, 2, 3), upload(1, 2, 3)]);
    assert.ok(client.between(start, client.mark()) > 0);
    client.clearMarks();
    assert.throws(() => client.between(start, start), /unknown timing mark/);
  });
});

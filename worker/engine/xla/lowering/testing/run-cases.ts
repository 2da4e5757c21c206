import assert from 'node:assert/strict';
import { env } from 'node:process';
import { type Computation, elementTypes, type TensorType } from '../../../computation.ts';
import type { Engine } from '../../../engine.ts';
import { type KernelCall, mapInputs } from '../../../kernel-call.ts';
import { generator } from '../../../random.ts';
import { type DType, elementsOf, type HostData } from '../../../tensor.ts';
import { withCompilationCache } from '../../../testing/compilation-cache.ts';
import type { KernelCase, Operand } from '../../../testing/kernel-cases.ts';
import { installProblem, testSettings } from '../../../testing/native-setup.ts';
import { skipTest } from '../../../testing/skip.ts';
import type { PjrtClient } from '../../pjrt/client.ts';
import { openPjrtClient } from '../../pjrt/open.ts';
import { inferOutputs, lowerComputation } from '../lower.ts';
import type { Precision } from '../stablehlo/ops.ts';

export interface HostTensor extends TensorType {
  data: HostData;
}

const arrayOf = ({ type }: TensorType) => (type === 'f32' ? Float32Array : type === 'i32' ? Int32Array : Uint8Array);

/** Opens the test device, or skips the suite if its plugin is not installed. */
export function openTestClient(suite: Mocha.Context): PjrtClient {
  const problem = testSettings.device === 'gpu' ? undefined : installProblem(env, 'cpu');
  if (problem !== undefined) return skipTest(suite, problem);
  return withCompilationCache(openPjrtClient(testSettings.device, env));
}

export function truncateToBfloat16(values: Float32Array): Float32Array {
  return new Float32Array(new Uint32Array(values.buffer).map((bits) => bits & 0xffff0000).buffer);
}

/** Samples the operands of a case. With bfloat16, they are exactly representable. `define` assigns their ids. */
function callOf(
  { kernel, inputs, attrs = {} }: KernelCase,
  precision: Precision,
  define: (tensor: HostTensor, dtype: DType) => number,
): KernelCall {
  const random = generator(5);
  const sample = ({ shape, dtype = 'float32', from = -1, to = 1, values }: Operand) => {
    const type = { shape, type: elementTypes[dtype] };
    const numbers = Array.from({ length: elementsOf(shape) }, (_, at) => values?.[at] ?? from + (to - from) * random());
    const data = new (arrayOf(type))(dtype === 'float32' ? numbers : numbers.map(Math.floor));
    const isTruncated = precision === 'bfloat16' && data instanceof Float32Array;
    return define({ ...type, data: isTruncated ? truncateToBfloat16(data) : data }, dtype);
  };
  const ids = Object.entries(inputs).map(([name, given]) => [
    name,
    Array.isArray(given) ? given.map(sample) : sample(given),
  ]);
  return { kernel, inputs: Object.fromEntries(ids), attrs, outputs: [] };
}

/** Runs a computation whose parameters and results are not bf16. Returns the results, then the updates. */
export function runComputation(
  client: PjrtClient,
  computation: Computation,
  inputs: readonly HostData[],
  precision: Precision,
  lowerFor = client.platform,
): { outputs: HostTensor[]; notes: string[] } {
  const { values, parameters, results, updates } = computation;
  const { platform, computeCapability } = client;
  const { text, notes } = lowerComputation(computation, { platform: lowerFor, computeCapability, precision });
  // Hundreds of tiny kernels are not worth optimizing.
  const executable = client.compileSync(text, platform === 'cpu' ? { xla_backend_optimization_level: 0 } : {});
  const buffers = parameters.map((id, at) => client.upload(inputs[at]!, values[id]!));
  const returned = client.execute(executable, buffers);
  const outputs = [...results, ...updates.map(({ value }) => value)].map((id, at) => {
    const type = values[id]!;
    const data = new (arrayOf(type))(elementsOf(type.shape));
    client.wait(client.download(returned[at]!, data));
    return { ...type, data };
  });
  for (const buffer of [...buffers, ...returned]) client.destroy(buffer);
  client.unload(executable);
  return { outputs, notes };
}

/** Runs all cases in one executable, and returns the outputs of each. With bfloat16, all float operands are bf16. */
export function runCases(client: PjrtClient, cases: readonly KernelCase[], precision: Precision): HostTensor[][] {
  const values: TensorType[] = [];
  const calls: KernelCall[] = [];
  const parameters = new Map<number, HostData>();
  const declare = (type: TensorType) => values.push(type) - 1;
  const define = ({ data, shape, type }: HostTensor) => {
    const x = declare({ shape, type });
    parameters.set(x, data);
    if (precision !== 'bfloat16' || type !== 'f32') return x;
    const rounded = declare({ shape, type: 'bf16' });
    calls.push({ kernel: 'Identity', inputs: { x }, attrs: {}, outputs: [rounded] });
    return rounded;
  };
  const results = cases.map((subject) => {
    const call = callOf(subject, precision, define);
    const outputs = inferOutputs(call, (id) => values[id]!).map(declare);
    calls.push({ ...call, outputs });
    return outputs;
  });
  const computation = { values, parameters: [...parameters.keys()], calls, results: results.flat(), updates: [] };
  const { outputs } = runComputation(client, computation, [...parameters.values()], precision);
  return results.map(({ length }) => outputs.splice(0, length));
}

/** Runs a case on another engine, with the same operands as {@link runCases}. */
export function runReference(engine: Engine, subject: KernelCase, precision: Precision): HostTensor[] {
  const handles: ReturnType<Engine['run']> = [];
  const call = callOf(
    subject,
    precision,
    ({ data, shape }, dtype) => handles.push(engine.upload(data, shape, dtype)) - 1,
  );
  const outputs = engine.run(
    call,
    mapInputs(call, (id) => handles[id]!),
  );
  const tensors = outputs.map((handle) => ({
    shape: handle.shape,
    type: elementTypes[handle.dtype],
    data: engine.read(handle),
  }));
  for (const handle of [...outputs, ...handles]) engine.free(handle);
  return tensors;
}

/** `tolerance` is relative to the largest expected element. */
export function assertClose(
  actual: ArrayLike<number>,
  expected: ArrayLike<number>,
  tolerance: number,
  name = 'output',
): void {
  assert.equal(actual.length, expected.length);
  const wanted = Array.from(expected);
  const scale = wanted.filter(Number.isFinite).reduce((largest, value) => Math.max(largest, Math.abs(value)), 1e-3);
  const at = wanted.findIndex(
    (value, i) => !Object.is(actual[i], value) && !(Math.abs(actual[i]! - value) <= tolerance * scale),
  );
  assert.ok(at < 0, `${name}[${at}] is ${actual[at]}, expected ${wanted[at]}`);
}

import { EngineError } from '../../errors/engine-error.ts';
import { withBodies } from '../chunked.ts';
import type { Computation, TensorType } from '../computation.ts';
import { type Engine, type ExecutableStore, type ExpertKernels, segmentKernel } from '../engine.ts';
import { tileRows } from '../grouped-blocks.ts';
import { type KernelAttrs, type KernelCall, mapInputs } from '../kernel-call.ts';

/*
 * Compares the Triton kernels of a job's experts with the ordinary lowering, on the rank's own GPU. A kernel's text
 * depends on the widths, but not on the number of tokens or experts. A small input therefore runs the very same kernel.
 */

/** A full tile and one more row, an empty group, and a single row. A last group takes several tiles. */
const firstGroupSizes = [tileRows + 1, 0, 1];
const numGroups = firstGroupSizes.length + 1;
const minAssignments = 3.5 * tileRows;
/** A prime that shuffles the assignments. */
const stride = 7919;

/** The largest allowed difference, as a share of the largest result. The last bit of bfloat16 is up to 1 / 128. */
const tolerance = 1 / 48;

const maxMessageLength = 300;

/** A grouped matmul of the job, with the shapes of the check. */
interface Probe {
  kernel: string;
  attrs: KernelAttrs;
  inputs: Record<string, readonly number[]>;
  output: readonly number[];
}

/** Lists the distinct grouped matmuls in `computations` that run as Triton kernels. */
function probesOf(computations: readonly Computation[]): Map<string, Probe> {
  const probes = computations
    .flatMap(withBodies)
    .flatMap(({ calls, values }) =>
      calls.filter(({ attrs }) => attrs['usesTriton']).map((call) => probeOf(call, (id) => values[id]!.shape)),
    );
  return new Map(probes.map((probe) => [JSON.stringify(probe), probe]));
}

function probeOf(call: KernelCall, shapeOf: (id: number) => readonly number[]): Probe {
  const { kernel, attrs, outputs } = call;
  const shapes = mapInputs(call, shapeOf) as Probe['inputs'];
  const tokens = Math.ceil(minAssignments / shapes['groups']![1]!);
  const inputs = Object.entries(shapes).map(([name, shape]) => [
    name,
    shape.with(0, isWeights(name) ? numGroups : tokens),
  ]);
  const isGradient = kernel === 'GroupedLinearGrad';
  return {
    kernel,
    attrs: isGradient ? { ...attrs, numGroups } : attrs,
    inputs: Object.fromEntries(inputs),
    output: shapeOf(outputs[0]!).with(0, isGradient ? numGroups : tokens),
  };
}

const isWeights = (input: string) => input === 'weights' || input === 'addedWeights';

function groupsOf([tokens, k]: readonly number[]): Int32Array {
  const sorted = firstGroupSizes.flatMap((size, group) => Array<number>(size).fill(group));
  const length = tokens! * k!;
  return Int32Array.from({ length }, (_, at) => sorted[(at * stride) % length] ?? numGroups - 1);
}

/** Computes a probe in both ways from random operands. The only result says whether all elements are close. */
function comparisonOf({ kernel, attrs, inputs: shapes, output }: Probe): Computation {
  const values: TensorType[] = [];
  const calls: KernelCall[] = [];
  const declare = (type: TensorType) => values.push(type) - 1;
  const call = (name: string, inputs: KernelCall['inputs'], type: TensorType, attributes: KernelAttrs = {}) => {
    calls.push({ kernel: name, inputs, attrs: attributes, outputs: [values.length] });
    return declare(type);
  };
  const { groups: groupsShape, ...floats } = shapes;
  const groups = declare({ shape: groupsShape!, type: 'i32' });
  const keys = declare({ shape: [Object.keys(floats).length, 2], type: 'i32' });
  const random = Object.entries(floats).map(([name, shape], row) => {
    // These weights give a narrow product the same size as a wide one, so that neither hides an error of the other.
    const bound = isWeights(name) ? shape[attrs['transposed'] ? 1 : 2]! ** -0.5 : 1;
    return [
      name,
      call('RandomUniform', { keys }, { shape, type: 'bf16' }, { row, shape, min: -bound, width: 2 * bound }),
    ];
  });
  const operands: Record<string, number> = { ...Object.fromEntries(random), groups };
  const whole: TensorType = { shape: output, type: 'f32' };
  const scalar: TensorType = { shape: [], type: 'f32' };

  const actual = call(kernel, operands, whole, attrs);
  const { addedX, addedWeights, ...first } = operands;
  const terms = [first, ...(addedX === undefined ? [] : [{ x: addedX, weights: addedWeights!, groups }])];
  const expected = terms
    .map((term) => call(kernel, term, whole, { ...attrs, usesTriton: false }))
    .reduce((a, b) => call('Add', { a, b }, whole));

  const largest = call('Max', { x: call('Abs', { x: expected }, whole) }, scalar);
  const share = call('Constant', {}, scalar, { shape: [], values: [tolerance] });
  const limit = call('Multiply', { a: largest, b: share }, scalar);
  const difference = call('Abs', { x: call('Sub', { a: actual, b: expected }, whole) }, whole);
  // NaN is not less than anything.
  const isClose = call('Less', { a: difference, b: limit }, { shape: output, type: 'i1' });
  const results = [call('All', { x: isClose }, { shape: [], type: 'i1' })];
  return { values, parameters: [groups, keys], calls, results, updates: [], runsOnce: true };
}

function passes(engine: Engine, probe: Probe, computation: Computation): boolean {
  const [groupsType, keysType] = computation.parameters.map((id) => computation.values[id]!);
  const keys = Int32Array.from({ length: 2 * keysType!.shape[0]! }, (_, at) => stride * (at + 1));
  const tensors = [
    engine.upload(groupsOf(probe.inputs['groups']!), groupsType!.shape, 'int32'),
    engine.upload(keys, keysType!.shape, 'int32'),
  ];
  const call = { kernel: segmentKernel, inputs: { tensors: [0, 1] }, attrs: { computation }, outputs: [2] };
  try {
    tensors.push(...engine.run(call, { tensors }));
    return engine.read(tensors.at(-1)!)[0] === 1;
  } finally {
    for (const tensor of tensors) engine.free(tensor);
  }
}

/** Checks each kernel only once, however many plans are compiled. */
export class CheckedExpertKernels implements ExpertKernels {
  problem: string | undefined;
  readonly #engine: Engine;
  readonly #passed = new Set<string>();

  constructor(engine: Engine) {
    this.#engine = engine;
  }

  reject(problem: string): void {
    this.problem ??= problem;
  }

  async check(computations: readonly Computation[], store: ExecutableStore | undefined): Promise<string | undefined> {
    const engine = this.#engine;
    const probes = [...probesOf(computations)].filter(([key]) => !this.#passed.has(key));
    const comparisons = probes.map(([, probe]) => comparisonOf(probe));
    try {
      await engine.compiler!.compile(comparisons, { store });
      for (const [at, [key, probe]] of probes.entries()) {
        if (!passes(engine, probe, comparisons[at]!))
          return `${probe.kernel} gave other results than ordinary ops for the shapes ${JSON.stringify(probe.inputs)}`;
        this.#passed.add(key);
      }
      return undefined;
    } catch (error) {
      if (!(error instanceof EngineError)) throw error;
      return error.message.replace(/\s+/g, ' ').slice(0, maxMessageLength);
    } finally {
      engine.compiler!.unload(comparisons);
    }
  }
}

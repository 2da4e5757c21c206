import {
  type AttentionShapes,
  type AttentionTarget,
  attendsBySample,
  attendsInTiles,
  chooseAttention,
  cudnnWorkspaceBytes,
  tileTokens,
} from '../../engine/attention-choice.ts';
import { type ChunkedAttrs, chunkedAttrsOf, chunkedKernel } from '../../engine/chunked.ts';
import { type Computation, elementBytes, type TensorType, tensorBytes } from '../../engine/computation.ts';
import { hasFp8Units } from '../../engine/fp8.ts';
import { blockedWork, type GroupedMatMul, groupedMatMulOf } from '../../engine/grouped-blocks.ts';
import { mapInputs } from '../../engine/kernel-call.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { inputsOf } from '../../graph/graph.ts';
import { isContraction, isFusible } from '../../graph/kernel-kinds.ts';

type Call = Computation['calls'][number];
type Axes = [batch: number, length: number, heads: number, headSize: number];

/** The largest workspace that cuBLAS takes. */
const maxWorkspaceBytes = 32 * 2 ** 20;

/** Tensor cores require the dimensions of a bfloat16 matrix to be multiples of this number. */
const tensorCoreMultiple = 8;

/**
 * A safety factor for the estimate, because XLA does not order and fuse kernels exactly as this file assumes. See
 * test/gpu/deviceless.test.ts.
 */
const gpuMargin = 1.1;

/**
 * The memory of a temporary or a result. It is live from stage `first` to stage `last`. A stage is a position in the
 * order of execution.
 */
interface Buffer {
  bytes: number;
  first: number;
  last: number;
}

interface State {
  /** The buffers that are needed to compute the value. */
  reads: readonly Buffer[];
  /** The earliest position in the order of execution at which the value is available. */
  stage: number;
  isStored: boolean;
}

/**
 * Estimates the peak bytes of a segment's results and temporaries, without compiling the segment. The estimate imitates
 * how XLA assigns buffers on an H200:
 *
 * - A fusible kernel's output is stored only if an unfusible kernel reads it. The output is then stored in the reader's
 *   dtype, and may overwrite the fusible kernel's input.
 * - Kernels run in breadth-first order, and weights are updated last. Around loops over chunks, they run as listed.
 */
export function estimateSegmentBytes(
  { values, calls, results, updates, parameters }: Computation,
  gpu?: AttentionTarget,
): number {
  const typeOf = (id: number) => values[id] as TensorType;
  const buffers: Buffer[] = [];
  const states = Array<State | undefined>(values.length).fill(undefined);
  for (const id of parameters) states[id] = { reads: [], stage: 0, isStored: true };
  const stateOf = (id: number): State => states[id] ?? { reads: [], stage: 0, isStored: false };
  /** Most calls read the buffers of only one input, whose list can then be shared. */
  const readsOf = (ids: readonly number[]) => {
    let all: State['reads'] = [];
    for (const id of ids) {
      const { reads } = stateOf(id);
      if (all.length === 0) all = reads;
      else if (reads.length > 0) all = [...new Set([...all, ...reads])];
    }
    return all;
  };
  const stageOf = (ids: readonly number[]) => ids.reduce((stage, id) => Math.max(stage, stateOf(id).stage), 0);
  const read = (id: number, stage: number) => {
    for (const buffer of stateOf(id).reads) buffer.last = Math.max(buffer.last, stage);
  };
  const allocate = (bytes: number, stage: number) => {
    const buffer = { bytes, first: stage, last: stage };
    buffers.push(buffer);
    return { reads: [buffer], stage, isStored: true };
  };
  /** Allocates a buffer for a value, unless the value or a view of it is already stored. */
  const store = (id: number, stage: number, asBf16 = false) => {
    const state = stateOf(id);
    const narrows = asBf16 && typeOf(id).type === 'f32';
    if (state.isStored && !(narrows && state.reads.length === 0)) return;
    read(id, stage - 1);
    Object.assign(state, allocate(tensorBytes(typeOf(id)) / (narrows ? 2 : 1), stage), { stage: state.stage });
  };
  /** The copies that XLA makes of matmul operands. Each copy stays alive until the matmul's gradients have run. */
  const operandCopies = new Map<unknown, Buffer>();
  const copyOperand = (key: unknown, bytes: number, stage: number) => {
    const copy = operandCopies.get(key) ?? allocate(bytes, stage).reads[0]!;
    copy.first = Math.min(copy.first, stage);
    copy.last = Math.max(copy.last, stage);
    operandCopies.set(key, copy);
  };
  const allocateBlocks = ({ inputs, outputs }: Call, grouped: GroupedMatMul, stage: number) => {
    const { temporaries, sharedCopies } = blockedWork(grouped, gpu ? 'gpu' : 'cpu');
    const bytesPerElement = elementBytes[typeOf(outputs[0]!).type];
    allocate((temporaries - sumOf(Object.values(sharedCopies))) * bytesPerElement, stage);
    for (const [operand, elements] of Object.entries(sharedCopies)) {
      const key = JSON.stringify([inputs[operand], inputs['groups']]);
      copyOperand(key, elements * bytesPerElement, stage);
    }
  };
  /** Counts the codes of both operands, and the product before it is scaled. Without FP8 units, the codes are wide. */
  const allocateCodes = ({ inputs, attrs, outputs }: Call, stage: number) => {
    const product = typeOf(outputs[0]!);
    const bytesPerCode = hasFp8Units(gpu?.computeCapability ?? 0) ? 1 : elementBytes[product.type];
    allocate(tensorBytes(product) + bytesPerCode * elementsOf(typeOf(inputs['a'] as number).shape), stage);
    if (inputs['transposed'] === undefined) allocate(bytesPerCode * elementsOf(attrs['shape'] as number[]), stage);
  };
  /** Counts the padded copy that XLA makes of a weight whose shape does not suit tensor cores, such as [50257, 768]. */
  const padParameter = (id: number, stage: number) => {
    const { type, shape } = typeOf(id);
    const state = stateOf(id);
    const isParameter = state.isStored && state.reads.length === 0;
    if (isParameter && type === 'bf16' && shape.slice(-2).some((size) => size % tensorCoreMultiple !== 0))
      copyOperand(state, tensorBytes(typeOf(id)), stage);
  };

  const returned = new Set(results);
  const caps = gpu ? softCapsOfLogits(calls) : [];
  const hasLoops = calls.some(({ kernel }) => kernel === chunkedKernel);
  for (const [position, call] of calls.entries()) {
    const inputs = inputsOf(call);
    const output = call.outputs[0] as number;
    const stage = (hasLoops ? position : stageOf(inputs)) + 1;
    if (call.kernel === 'Reshape') states[output] = stateOf(inputs[0] as number);
    else if (call.kernel === 'Barrier') {
      for (const id of inputs) store(id, stage);
      call.outputs.forEach((id, at) => (states[id] = { ...stateOf(inputs[at] as number), stage }));
    } else if (isFused(call) && !caps.includes(call)) {
      const reads = readsOf(inputs);
      for (const id of call.outputs) states[id] = { reads, stage: stage - 1, isStored: false };
      // XLA stores the sum of a residual connection, instead of recomputing the sum in each of its many consumers.
      const isSum = call.kernel === 'Add' || call.kernel === 'AddN';
      const isResidual = isSum && reads.filter(({ bytes }) => 2 * bytes >= tensorBytes(typeOf(output))).length > 1;
      if (isResidual || returned.has(output)) store(output, stage);
    } else {
      for (const id of inputs) {
        if (gpu && call.kernel.endsWith('MatMul')) padParameter(id, stage);
        if (isContraction(call)) store(id, stage, typeOf(output).type === 'bf16' && call.kernel !== 'Fp8MatMul');
        // Store the input of a quantization, because the kernel reads it twice: to compute the scales, then to round.
        if (call.kernel === 'QuantizeBlocks' || call.kernel === chunkedKernel) store(id, stage);
        read(id, stage);
      }
      for (const id of call.outputs) states[id] = allocate(tensorBytes(typeOf(id)), stage);
      if (isAttention(call)) {
        const { kept, ...temporaries } = attentionBytes(call, typeOf, gpu);
        for (const bytes of Object.values(temporaries)) allocate(bytes, stage);
        copyOperand(`scores of ${String(call.inputs['q'])}`, kept, stage);
      }
      const chunked = chunkedAttrsOf(call);
      if (chunked) allocate(loopBytes(chunked, gpu), stage);
      if (call.kernel === 'Fp8MatMul') allocateCodes(call, stage);
      const grouped = groupedMatMulOf(call, (id) => typeOf(id).shape);
      if (grouped) allocateBlocks(call, grouped, stage);
      // A scatter adds to a buffer of zeros. That buffer has no inputs, so XLA may allocate it at the very start.
      if (call.kernel === 'UnsortedSegmentSum') buffers.at(-1)!.first = 0;
    }
  }
  const end = calls.length + 1;
  for (const id of [...results, ...updates.map(({ value }) => value)]) read(id, end);
  const resultSizes = results.map((id) => tensorBytes(typeOf(id)));
  // The temporaries of a loop cannot borrow the memory of a result.
  if (hasLoops) for (const buffer of results.flatMap((id) => stateOf(id).reads)) buffer.first = 0;
  const peak = Math.max(peakOf(buffers, end), gpu ? peakBesideResults(buffers, resultSizes, end) : 0);
  const workspace = calls.some(isContraction) ? Math.min(maxWorkspaceBytes, Math.floor(peak / (gpu ? 2 : 16))) : 0;
  return Math.max(Math.ceil(peak * (gpu ? gpuMargin : 1)) + workspace, sumOf(resultSizes));
}

/** Estimates the temporaries of a loop over chunks: the chunks of its inputs, its body, and its sums in float32. */
function loopBytes({ runs, inputs, outputs }: ChunkedAttrs, gpu: AttentionTarget | undefined): number {
  const { body } = runs[0]!;
  const chunks = body.parameters.slice(1, 1 + inputs.length).map((id) => tensorBytes(body.values[id]!));
  const sums = body.results.filter((_, at) => outputs[at] === 'sum');
  const accumulators = sums.map((id) => tensorBytes({ ...body.values[id]!, type: 'f32' }));
  return sumOf(chunks) + estimateSegmentBytes(body, gpu) + sumOf(accumulators);
}

/** Finds the tanh calls that soft-cap logits, as in Gemma 4. On a GPU, XLA does not fuse these calls. */
function softCapsOfLogits(calls: readonly Call[]): Call[] {
  if (!calls.some(({ kernel }) => kernel === 'Tanh')) return [];
  const producers = new Map(calls.map((call) => [call.outputs[0], call]));
  const sourceOf = (call: Call) => producers.get(inputsOf(call)[0]);
  const capBefore = (call: Call | undefined): Call[] => {
    if (call === undefined || !isFusible(call)) return [];
    return call.kernel === 'Tanh' ? [call] : capBefore(sourceOf(call));
  };
  return calls.filter(({ kernel }) => kernel === 'SoftmaxCrossEntropy').flatMap((loss) => capBefore(sourceOf(loss)));
}

const isAttention = ({ kernel }: Call) => kernel.startsWith('Attention');

/**
 * Estimates the temporaries of an attention kernel or its gradient: cuDNN's workspace and the score matrices. The
 * `kept` bytes are shared with the other of the two kernels, if one segment has both.
 */
function attentionBytes(call: Call, typeOf: (id: number) => TensorType, gpu: AttentionTarget | undefined) {
  const shapes = mapInputs(call, typeOf) as AttentionShapes;
  const [batch, queries, heads] = shapes.q.shape as Axes;
  const [, keys] = shapes.k.shape as Axes;
  const choice = gpu && chooseAttention(shapes, call.attrs, call.isFloat32 ? { ...gpu, precision: 'float32' } : gpu);
  const isGradient = call.kernel === 'AttentionGrad';
  if (gpu === undefined && attendsInTiles(shapes, call.attrs['causal'] === true)) {
    // The loop carries its sums in float32: the output, or the gradients of the queries, keys and values.
    const summed = isGradient
      ? elementsOf(shapes.q.shape) + 2 * elementsOf(shapes.k.shape)
      : elementsOf(shapes.q.shape);
    const tileBytes = elementBytes.f32 * heads * tileTokens ** 2;
    return { workspace: elementBytes.f32 * summed, scores: (isGradient ? 3 : 2) * tileBytes, kept: 0 };
  }
  const samplesAtOnce = gpu === undefined && attendsBySample(shapes) ? 1 : batch;
  // Without cuDNN, the scores and probabilities are stored in float32. The backward pass also stores their gradients.
  if (choice?.kernel !== 'cudnn') {
    const matrixBytes = elementBytes.f32 * samplesAtOnce * heads * queries * keys;
    if (gpu) return { workspace: 0, scores: (isGradient ? 4 : 2) * matrixBytes, kept: 0 };
    // A CPU needs one gradient at a time. Outside of a loop, it reuses the scores of the forward pass.
    const kept = samplesAtOnce === batch ? matrixBytes : 0;
    return { workspace: 0, scores: (isGradient ? 3 : 2) * matrixBytes - kept, kept };
  }
  const documentsPerSample = choice.masking === 'offsets' ? Number(call.attrs['maxDocuments']) : 1;
  return {
    workspace: isGradient ? cudnnWorkspaceBytes(shapes, documentsPerSample, gpu!) : 0,
    scores: choice.masking === 'bias' ? 2 * batch * queries * keys : 0,
    kept: 0,
  };
}

const fusedKernels = new Set('ApplyOptimizer SoftmaxCrossEntropyGrad Slice Concat Identity Row UpdateRow'.split(' '));
const isFused = (call: Call) => isFusible(call) || fusedKernels.has(call.kernel);

const sumOf = (sizes: readonly number[]) => sizes.reduce((sum, bytes) => sum + bytes, 0);

/**
 * Returns the bytes of all results plus the peak bytes of the large temporaries. A temporary is large if it is bigger
 * than every result. XLA allocates all results before a segment starts. A smaller temporary can therefore borrow the
 * memory of a result that is not yet written, and is not counted. Returns 0 if no temporary is large.
 */
function peakBesideResults(buffers: readonly Buffer[], resultSizes: readonly number[], end: number): number {
  const largestResult = Math.max(0, ...resultSizes);
  const tooLarge = buffers.filter(({ bytes }) => bytes > largestResult);
  return tooLarge.length === 0 ? 0 : sumOf(resultSizes) + peakOf(tooLarge, end);
}

function peakOf(buffers: readonly Buffer[], end: number): number {
  const changes = new Float64Array(end + 2);
  for (const { bytes, first, last } of buffers) {
    changes[first] = (changes[first] as number) + bytes;
    changes[last + 1] = (changes[last + 1] as number) - bytes;
  }
  let live = 0;
  return changes.reduce((peak, change) => Math.max(peak, (live += change)), 0);
}

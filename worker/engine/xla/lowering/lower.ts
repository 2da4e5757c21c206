import { EngineError } from '../../../errors/engine-error.ts';
import { chunkedAttrsOf } from '../../chunked.ts';
import type { Computation, TensorType } from '../../computation.ts';
import { type KernelCall, mapInputs } from '../../kernel-call.ts';
import type { Context, Target } from './kernels/lowering.ts';
import { lowerings } from './kernels/table.ts';
import { type ChunkedInputs, lowerChunked } from './loops/chunked.ts';
import { LoopFences } from './loops/fences.ts';
import { type LoopAttrs, type LoopInputs, loopKernel, lowerLoop } from './loops/loop.ts';
import { rollLoops } from './loops/roll.ts';
import { sharedSums } from './shared-sums.ts';
import { Builder, declaration, type Tensor, typeText } from './stablehlo/builder.ts';
import { materialize, reshape } from './stablehlo/ops.ts';
import { convert, f32 } from './stablehlo/types.ts';

export type { Target };

/**
 * Lowers a computation to the text of a StableHLO module. The module's `@main` returns `computation.results`, then
 * `computation.updates`. The text omits layer names, so identical layers share an executable. The returned `notes` are
 * messages that tell the user about slow fallbacks.
 * @throws EngineError `kernelMissing` if a kernel has no lowering
 */
export function lowerComputation(
  computation: Computation,
  target: Target,
): { text: string; notes: string[]; loopIterations: number } {
  const builder = new Builder();
  const notes = new Set<string>();
  const context = { ...target, builder, note: (message: string) => void notes.add(message) };
  const parameters = builder.parameters(computation.parameters.map((id) => computation.values[id] as TensorType));
  const { returned, loopIterations } = lowerCalls(computation, parameters, context);
  const { results, updates } = computation;
  const donations = new Map(
    updates.map(({ parameter }, at) => [parameter, ` {tf.aliasing_output = ${results.length + at} : i32}`]),
  );
  const signature = parameters.map((parameter, at) => declaration(parameter) + (donations.get(at) ?? ''));
  const header = `func.func public @main(${signature.join(', ')}) -> (${returned.map(typeText).join(', ')})`;
  return {
    text: `module @hayate {\n${header} {\n${builder.finish('func.return', returned)}\n}\n}\n`,
    notes: [...notes],
    loopIterations,
  };
}

/** Returns the results, then the updates, and the number of iterations that stay unrolled. */
function lowerCalls(
  given: Computation,
  parameters: readonly Tensor[],
  context: Context,
): { returned: Tensor[]; loopIterations: number } {
  // On a GPU, an unrolled loop runs as one CUDA graph, whose kernels may overlap.
  const computation = context.platform === 'cpu' ? rollLoops(given) : given;
  const typeOf = (id: number) => computation.values[id] as TensorType;
  const tensors = new Map(computation.parameters.map((id, at) => [id, coerce(parameters[at] as Tensor, typeOf(id))]));
  const tensorOf = (id: number) => {
    const tensor = tensors.get(id);
    if (tensor === undefined) throw new RangeError(`value ${id} is read before it is defined`);
    return tensor;
  };
  const fences = new LoopFences(tensorOf);
  let iterationsInBodies = 0;
  const lowerBody = (body: Computation, bodyParameters: Tensor[], builder: Builder) => {
    const lowered = lowerCalls(body, bodyParameters, { ...context, builder });
    iterationsInBodies += lowered.loopIterations;
    return lowered.returned;
  };
  const lower = (call: Computation['calls'][number]) => {
    const chunked = chunkedAttrsOf(call);
    if (chunked !== undefined) {
      const inputs = mapInputs(call, tensorOf) as unknown as ChunkedInputs;
      return lowerChunked(inputs, chunked, call.outputs.map(typeOf), context.builder, lowerBody);
    }
    if (call.kernel !== loopKernel) return lowerCall(call, (id) => fences.read(id), context);
    const attrs = call.attrs as unknown as LoopAttrs;
    const inputs = mapInputs(call, tensorOf) as unknown as LoopInputs;
    return lowerLoop(inputs, attrs, context.builder, (...body) => lowerBody(attrs.body, ...body));
  };
  const materialized = context.platform === 'cpu' ? sharedSums(computation) : new Set();
  for (const call of computation.calls) {
    fences.enter(call);
    const outputs = lower(call);
    call.outputs.forEach((id, at) => {
      const output = coerce(outputs[at] as Tensor, typeOf(id));
      tensors.set(id, materialized.has(id) ? materialize(output) : output);
    });
  }
  const returned = [
    ...computation.results.map(tensorOf),
    ...computation.updates.map(({ parameter, value }) => coerce(tensorOf(value), parameters[parameter] as Tensor)),
  ];
  return { returned, loopIterations: fences.iterations + iterationsInBodies };
}

/**
 * The output types of one kernel at precision float32. Ignores `call.outputs`.
 * @throws EngineError `kernelMissing` if the kernel has no lowering
 */
export function inferOutputs(call: KernelCall, typeOf: (id: number) => TensorType): TensorType[] {
  const builder = new Builder();
  const context: Context = { platform: 'cpu', precision: 'float32', computeCapability: 0, builder, note: () => {} };
  const outputs = lowerCall(call, (id) => builder.parameters([typeOf(id)])[0] as Tensor, context);
  return outputs.map(({ shape, type }) => ({ shape, type: type === 'bf16' ? 'f32' : type }));
}

function lowerCall(call: Computation['calls'][number], tensorOf: (id: number) => Tensor, context: Context): Tensor[] {
  const lowering = lowerings.get(call.kernel);
  if (lowering === undefined) {
    const origin = call.origin === undefined ? '' : ` (in ${call.origin})`;
    throw new EngineError('kernelMissing', `the xla engine has no ${call.kernel}${origin}; write the model without it`);
  }
  const widens = call.isFloat32 === true && context.precision === 'bfloat16';
  const inputs = mapInputs(call, (id) => {
    const tensor = tensorOf(id);
    return tensor.type === 'ui8' || (widens && tensor.type === 'bf16') ? f32(tensor) : tensor;
  });
  return [
    lowering(inputs as never, call.attrs as never, widens ? { ...context, precision: 'float32' } : context),
  ].flat();
}

function coerce(x: Tensor, { shape, type }: TensorType): Tensor {
  return reshape(convert(x, type), shape);
}

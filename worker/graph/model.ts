import { muteTfjsWarnings } from '../engine/capture/quiet.ts';
import { override } from '../engine/override.ts';
import { generator } from '../engine/random.ts';
import { elementsOf } from '../engine/tensor.ts';
import { type LayersModel, tf } from '../engine/tf.ts';
import { type LargeWeights, withLargeWeights } from '../engine/tfjs/large-weights.ts';
import { GraphError } from '../errors/graph-error.ts';
import { textOf } from '../errors/program-error.ts';
import type { Batch, TrainingProgram } from '../program/define.ts';
import { quantizedShapes } from '../program/pretrained.ts';
import { type Example, resizeExample } from './example.ts';
import { leafLayers, rejectUnsupportedLayers, weightsOf } from './layers.ts';
import type { Output } from './loss/objective.ts';
import type { WeightOrigin } from './recording.ts';
import { pretrainedParts } from './reference-model.ts';
import { prefixesOf, referenceName, uniqueName } from './weight-names.ts';

export interface CaptureRequest<P> {
  program: TrainingProgram<P>;
  parameters: P;
  /** Samples per rank and step. */
  batchSize: number;
  /** The number of padding samples in the global batch. See `splitBatch`. Defaults to 0. */
  paddingSamples?: number;
  /** Samples per rank and pass. A training step is traced for one micro-batch of this size. Defaults to `batchSize`. */
  microBatchSize?: number | undefined;
  seed: number;
  /** An example batch, used to infer the dtype and shape of y. See `objectiveOf`. */
  example?: Example | undefined;
  /** Records attention layers as Attention and AttentionGrad kernels, which only the XLA engine has. */
  fusedAttention?: boolean;
  /** Set if the job has `steps: 0`. The training step never runs, so it is traced with zeros in place of gradients. */
  onlyEvaluates?: boolean;
  /** Whether large weights are initialized at once (`sampled`, the default) or later (`deferred`). */
  largeWeights?: LargeWeights;
}

export function exampleFor<P>({ example, batchSize }: CaptureRequest<P>, model: LayersModel): Batch | undefined {
  const [input] = model.inputs;
  if (example === undefined || input === undefined) return example;
  const perSample = elementsOf(input.shape.slice(1) as number[]);
  return resizeExample(example, model.inputNames[0] ?? '', perSample, batchSize);
}

/**
 * Builds the program's model. If a layer has no seed, its seed is derived from `seed`. Throws {@link GraphError} if the
 * model cannot be trained.
 */
export async function buildModel<P>({
  program,
  parameters,
  seed,
  largeWeights = 'sampled',
}: CaptureRequest<P>): Promise<LayersModel> {
  using _random = override(Math, { random: generator(seed) });
  using _quiet = muteTfjsWarnings();
  const model = await withLargeWeights(largeWeights, async () => program.model(tf, parameters));
  if (!(model instanceof tf.LayersModel)) throw notAModel(model);
  if (model.layers.length === 0)
    throw new GraphError('modelFailed', 'the model has no layers; write tf.sequential({ layers: [ … ] })');
  if (model.inputs.some((input) => input.shape.slice(1).includes(null))) {
    throw new GraphError(
      'unsupported',
      'the model has an input of unknown size; give every axis except the batch axis a fixed size',
    );
  }
  rejectUnsupportedLayers(model);
  const empty = model.layers.find((layer) => layer.inboundNodes.some((node) => node.outputShapes.flat(2).includes(0)));
  if (empty !== undefined) {
    throw new GraphError(
      'unsupported',
      `${empty.name} has an empty output; make its window smaller, or pad with 'same'`,
    );
  }
  const stateful = leafLayers(model).find((layer) => layer.stateful);
  if (stateful !== undefined) {
    throw new GraphError(
      'unsupported',
      `${stateful.name} is stateful, but state is not carried between batches; remove stateful: true`,
    );
  }
  return model;
}

function notAModel(returned: unknown): GraphError {
  const parts = typeof returned === 'object' && returned !== null ? Object.values(returned) : [];
  if (parts.filter((each) => each instanceof tf.LayersModel).length > 1) {
    return new GraphError(
      'unsupported',
      'model returned several models; training networks alternately, as in a GAN, is not supported yet: return one model, with an output for each loss',
    );
  }
  const wrong = (what: string) =>
    new GraphError('modelFailed', `model must return the result of tf.sequential or tf.model, not ${what}`);
  if (returned === undefined) return wrong('undefined; add a return statement');
  if (returned instanceof tf.SymbolicTensor) return wrong("a layer's output; return tf.model({ inputs, outputs })");
  if (parts.some((each) => each instanceof tf.LayersModel))
    return wrong('an object that holds it; return the model itself');
  if ([returned, ...parts].flat().some((each) => each instanceof tf.layers.Layer))
    return wrong('layers; return tf.sequential({ layers: [ … ] })');
  if (!(returned instanceof Object && 'getWeights' in returned))
    return wrong(`${textOf(returned)}; put custom ops into a subclass of tf.layers.Layer`);
  return new GraphError(
    'modelFailed',
    'the model was made by another copy of TensorFlow.js; write model: (tf) => … and make it with that tf',
  );
}

export function outputsOf(model: LayersModel, predictions: readonly { shape: readonly number[] }[]): Output[] {
  return predictions.map(({ shape }, index) => ({ name: model.outputNames[index] ?? `output${index}`, shape }));
}

/** Maps each weight's current `dataId` to its name and layer. */
export function weightOrigins(model: LayersModel): Map<object, WeightOrigin> {
  const origins = new Map<object, WeightOrigin>();
  const taken = new Set<string>();
  const trainable = new Set<unknown>(model.trainableWeights);
  const leaves = leafLayers(model);
  const prefixes = prefixesOf(leaves.map((layer) => ({ name: layer.name, className: layer.getClassName() })));
  const { info, referenceLayers, shared } = pretrainedParts(model);
  const quantized = quantizedShapes(info);
  leaves.forEach((layer, owner) => {
    const prefix = prefixes[owner];
    for (const weight of weightsOf(layer)) {
      const given = `${prefix}/${weight.originalName.split('/').at(-1)}`;
      const name = shared.has(given)
        ? given
        : uniqueName(referenceLayers.has(layer) ? referenceName(given) : given, taken);
      taken.add(name);
      origins.set(weight.val.dataId, {
        name,
        owner,
        trainable: trainable.has(weight),
        isQuantized: quantized.has(name),
      });
    }
  });
  return origins;
}

/** Throws {@link GraphError} if a quantized weight is trained, or the engine cannot dequantize it. */
export function checkQuantization(origins: ReadonlyMap<object, WeightOrigin>, isCompiled: boolean): void {
  const quantized = [...origins.values()].filter(({ isQuantized }) => isQuantized);
  if (quantized.some(({ trainable }) => trainable))
    throw new GraphError('unsupported', 'quantized weights cannot be trained; add lora, or remove quantization');
  if (quantized.length > 0 && !isCompiled) {
    const advice = 'run `hayate install cpu` or `hayate install gpu` (Linux x64), or remove quantization';
    throw new GraphError('needsXla', `quantization needs the XLA engine; ${advice}`);
  }
}

/** Returns a copy of `request` with another batch size, and without micro-batches. The example batch is not resized. */
export function withBatchSize<Request extends CaptureRequest<unknown>>(request: Request, batchSize: number): Request {
  const { example } = request;
  const batch = example?.isElement === true ? {} : { samples: request.batchSize };
  const resizable = example && { ...example, ...batch, isElement: true };
  return { ...request, batchSize, microBatchSize: undefined, example: resizable };
}

/** Returns a copy of `request` whose batch is one micro-batch of `request`. */
export function ofOneMicroBatch<Request extends CaptureRequest<unknown>>(request: Request): Request {
  const { batchSize, microBatchSize = batchSize } = request;
  return microBatchSize === batchSize ? request : withBatchSize(request, microBatchSize);
}

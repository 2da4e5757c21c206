import { type CaptureBackend, shapeBackends } from '../engine/capture/capture-backend.ts';
import { withoutTfjsWarnings } from '../engine/capture/quiet.ts';
import { generator, withRandom } from '../engine/random.ts';
import type { DType } from '../engine/tensor.ts';
import { type LayersModel, type Tensor, tf } from '../engine/tf.ts';
import { type FusedAttention, withFusedAttention } from '../engine/tfjs/layers/dot-product-attention.ts';
import type { BuiltinLoss } from '../program/loss-names.ts';
import { affineOf, type Preprocessing } from '../program/pixels.ts';
import { type Constraint, constraintGraph } from './constraint.ts';
import { type DescribedModel, describeModel } from './describe-model.ts';
import { distributionOf } from './distribution.ts';
import { withEmbeddingSizes } from './embedding-indices.ts';
import { fuse } from './fuse.ts';
import { attentionKernel, unfusedAttentionNotes } from './gradients/attention.ts';
import { patchNormalizations, useBatchNormKernel } from './gradients/batch-norm.ts';
import { differentiate, type TapeNode } from './gradients/differentiate.ts';
import { einsumDecomposition } from './gradients/einsum.ts';
import { useGeluGradient } from './gradients/gelu.ts';
import { indexing } from './gradients/indexing.ts';
import { useBroadcastLayerNorm } from './gradients/layer-norm.ts';
import { operands } from './gradients/operands.ts';
import { ops3d } from './gradients/ops-3d.ts';
import { withCustomGradFixes, withDecompositions } from './gradients/overrides.ts';
import { padding } from './gradients/padding.ts';
import type { Constant, Feed, Graph, Value, ValueId, Variable } from './graph.ts';
import { asGraphError, GraphError } from './graph-error.ts';
import { addLayerNameToErrors, rejectUntrackedWeights } from './layers.ts';
import { meanStatistics } from './loss/builtin-metrics.ts';
import { finalActivation, scoresOf } from './loss/logits.ts';
import { fusedLoss, lossTerms, regularized } from './loss/loss.ts';
import { withOutputMasks } from './loss/masks.ts';
import { computeMetrics, packStatistics, yOf } from './loss/metrics.ts';
import { normalizeLoss } from './loss/normalize.ts';
import { type Objective, objectiveOf } from './loss/objective.ts';
import type { MetricLayout } from './loss/statistics.ts';
import { buildModel, type CaptureRequest, checkQuantization, exampleFor, outputsOf, weightOrigins } from './model.ts';
import { prune } from './prune.ts';
import { type RecordedWeight, Recording } from './recording.ts';

/** A program's training step as a graph. */
export interface CapturedTraining {
  graph: Graph;
  /** Initial values by variable index. They depend only on the seed. Deferred weights have placeholders. */
  initial: Float32Array[];
  /** Topology and frozen weights, for checkpoints and exports. */
  described: DescribedModel;
  objective: Objective;
  /** Computes the counts for the `lossScale` feeds from a batch. Undefined if there are no such feeds. */
  countGraph: Graph | undefined;
  /** Human-readable notes on layers that fell back to a slower implementation. */
  notes: string[];
}

/**
 * Traces a program's training step. The model runs once on a shape-only backend that records all kernel calls, and the
 * loss is then differentiated. Throws {@link GraphError} if an op is data-dependent or has no gradient.
 */
export async function captureTraining<P>(request: CaptureRequest<P>): Promise<CapturedTraining> {
  return capture(request, (session) => {
    const { recording, model, backend } = session;
    const feeds = inputFeeds(session, request);
    const run = forward(session, () => {
      const { predictions, masks } = predict(session, feeds, true);
      const objective = objectiveOf(request.program.loss, outputsOf(model, predictions), exampleFor(request, model));
      const fed = feedTargets(session, objective, feeds);
      const scores = scoresOf(recording, predictions, objective);
      const normalized = normalizeLoss(recording, lossTerms(objective, fed, { scores, masks }, fusedLoss), feeds.list);
      rejectUntrackedWeights(recording);
      return { ...normalized, objective, loss: regularized(model, normalized.loss) };
    });
    const loss = recording.valueOf(run.result.loss);
    const trainable = recording.weights.filter((weight) => weight.trainable);
    const sources = trainable.map(({ value }) => value);
    // A custom gradient may use ops that not every engine has a kernel for.
    const gradients = backend.record(recording, () =>
      withDecompositions({ ...ops3d, ...indexing }, () => differentiate(recording, run.tape, loss, sources)),
    );
    const assigned = assignments(model, recording, session.names);
    const variables = constrained(session, variablesOf(recording.weights, gradients, assigned));
    if (!variables.some(({ kind }) => kind === 'trained')) {
      throw new GraphError('noGradient', 'the loss depends on no trainable weight of the model');
    }
    const { objective, scales, counts } = run.result;
    const graph = finish(session, { variables, feeds: [...feeds.list, ...scales], loss, outputs: [] });
    const countGraph =
      counts && finish(session, { variables: [], feeds: feeds.list, outputs: [recording.valueOf(counts)] });
    const initial = variables.map(
      ({ name }) => recording.weights.find((weight) => weight.name === name)?.initial ?? new Float32Array(),
    );
    const notes = unfusedAttentionNotes(session.unfusedLayers);
    return { graph, initial, described: session.describe(variables), objective, countGraph, notes };
  });
}

type ForwardRequest<P> = CaptureRequest<P> & { variables: readonly Variable[] };

/** A graph that evaluates a model on one validation batch. */
export interface EvaluationGraph {
  /** Its only output holds the statistics of all metrics, concatenated. */
  graph: Graph;
  /** The first is the loss. */
  metrics: readonly MetricLayout[];
}

/**
 * Traces inference and the metrics in the program's `validation`. Throws {@link GraphError} if a metric does not apply
 * to the model.
 */
export async function captureEvaluation<P>(request: ForwardRequest<P>): Promise<EvaluationGraph> {
  return capture(request, (session) => {
    const { recording, model } = session;
    const feeds = inputFeeds(session, request);
    const { result } = forward(session, () => {
      const { predictions, masks, objective, scores } = infer(session, request, feeds);
      const fed = feedTargets(session, objective, feeds);
      const outputs = outputsOf(model, predictions).map(({ name }, output) => ({
        name,
        prediction: predictions[output] as Tensor,
        y: yOf(objective, fed, output, name),
        mask: masks[output],
        term: objective.terms.find((term) => term.output === output),
        ...finalActivation(recording, predictions[output] as Tensor),
        scoreFor: (fn: BuiltinLoss) => {
          const metricObjective = { terms: [{ fn, output, y: undefined }], targets: [] };
          return scoresOf(recording, predictions, metricObjective)[output] as Tensor;
        },
      }));
      const terms = lossTerms(objective, fed, { scores, masks }, fusedLoss);
      const loss = { name: 'loss', ...meanStatistics(terms, request.batchSize) };
      return packStatistics([
        loss,
        ...computeMetrics(request.program.validation?.metrics, { outputs, objective, fed }),
      ]);
    });
    return { graph: inference(session, request, feeds, [result.numbers]), metrics: result.metrics };
  });
}

function infer<P>(session: Session, request: CaptureRequest<P>, feeds: Feeds) {
  const { predictions, masks } = predict(session, feeds, false);
  const objective = objectiveOf(
    request.program.loss,
    outputsOf(session.model, predictions),
    exampleFor(request, session.model),
  );
  return { predictions, masks, objective, scores: scoresOf(session.recording, predictions, objective) };
}

function inference<P>(session: Session, request: ForwardRequest<P>, feeds: Feeds, outputs: readonly Tensor[]): Graph {
  const { recording } = session;
  const variables = request.variables.flatMap((variable) => {
    const weight = recording.weights.find(({ name }) => name === variable.name);
    if (weight === undefined) return [];
    return [{ ...variable, value: weight.value, localGradient: weight.value, layer: weight.layer }];
  });
  const read = outputs.map((output) => recording.valueOf(output));
  return finish(session, { variables, feeds: feeds.list, outputs: read });
}

interface Session {
  model: LayersModel;
  recording: Recording;
  backend: CaptureBackend;
  /** Maps each tf.layers weight object to its checkpoint name. */
  names: ReadonlyMap<object, string>;
  seed: number;
  describe: ReturnType<typeof describeModel>;
  attention: FusedAttention | undefined;
  unfusedLayers: ReadonlySet<string>;
}

async function capture<P, T>(request: CaptureRequest<P>, body: (session: Session) => T): Promise<T> {
  const { capture: backend } = await shapeBackends();
  tf.engine().startScope('capture');
  try {
    const model = await buildModel(request);
    useBatchNormKernel(model);
    useBroadcastLayerNorm(model);
    useGeluGradient(model);
    patchNormalizations(model);
    addLayerNameToErrors(model);
    const origins = weightOrigins(model);
    checkQuantization(origins, request.fusedAttention === true);
    const describe = await withoutTfjsWarnings(() => Promise.resolve(describeModel(model, origins)));
    const names = new Map(
      (model.weights as unknown as { val: { dataId: object } }[]).map((weight) => [
        weight,
        origins.get(weight.val.dataId)?.name ?? '',
      ]),
    );
    const recording = new Recording(backend, origins);
    const unfusedLayers = new Set<string>();
    const attention = request.fusedAttention ? attentionKernel(unfusedLayers) : undefined;
    try {
      return body({ model, recording, backend, names, seed: request.seed, describe, attention, unfusedLayers });
    } finally {
      model.dispose();
    }
  } catch (error) {
    const isSymbolic = error instanceof Error && error.message.endsWith("got 'SymbolicTensor'");
    const advice = '; create layers with the tf passed to model, and call ops such as tf.relu inside a custom layer';
    throw asGraphError('model', error, isSymbolic ? advice : '');
  } finally {
    tf.engine().endScope();
  }
}

interface Feeds {
  list: Feed[];
  tensors: Tensor[];
}

function inputFeeds<P>({ model, recording }: Session, { batchSize, example }: CaptureRequest<P>): Feeds {
  const tensors = model.inputs.map((input) => {
    const shape = [batchSize, ...input.shape.slice(1)] as number[];
    return recording.feed(shape, (input.dtype ?? 'float32') as DType);
  });
  const list = tensors.map((tensor, index): Feed => {
    const name = tensors.length === 1 ? 'x' : (model.inputNames[index] ?? `x${index}`);
    const preprocessing = example?.metadata?.preprocessing?.[name];
    const isImage = tensor.dtype === 'float32' && preprocessing?.shape.join() === tensor.shape.slice(1).join();
    return { part: 'x', name, value: recording.valueOf(tensor), ...(isImage && { preprocessing }) };
  });
  return { list, tensors };
}

/** Adds one feed per target of the objective, in order. */
function feedTargets({ recording }: Session, { targets }: Objective, { list }: Feeds): Tensor[] {
  return targets.map(({ shape, dtype, ...feed }) => {
    const tensor = recording.feed(shape, dtype);
    list.push({ ...feed, value: recording.valueOf(tensor) });
    return tensor;
  });
}

const decompositions = { ...ops3d, ...indexing, ...operands, ...padding, ...einsumDecomposition };

/** Runs `body`, recording its ops on the TensorFlow.js tape and its kernels in `recording`. */
function forward<T>(session: Session, body: () => T): { result: T; tape: TapeNode[] } {
  const { backend, recording, seed } = session;
  const engine = tf.engine() as unknown as TapeEngine;
  const source = generator(seed, 1);
  const random = () => {
    recording.pendingSeed = source();
    return recording.pendingSeed;
  };
  const { stackTraceLimit } = Error;
  return backend.record(recording, () =>
    withRandom(random, () => {
      Error.stackTraceLimit = 100; // stack traces must reach through TensorFlow.js to the user's code
      engine.startTape();
      try {
        return {
          result: withCustomGradFixes(() => withDecompositions(decompositions, body)),
          tape: engine.state.activeTape,
        };
      } finally {
        Error.stackTraceLimit = stackTraceLimit;
        engine.endTape();
        engine.state.activeTape = null as never;
      }
    }),
  );
}

interface TapeEngine {
  startTape(): void;
  endTape(): void;
  state: { activeTape: TapeNode[] };
}

/** Applies the model. Forward nodes recorded afterwards belong to the loss and the metrics. */
function predict({ model, attention, recording }: Session, { tensors, list }: Feeds, training: boolean) {
  const inputs = tensors.map((tensor, index) => normalizeInput(tensor, list[index]?.preprocessing));
  const apply = () => model.apply(inputs.length === 1 ? (inputs[0] as Tensor) : inputs, { training });
  const outputs = withOutputMasks(withFusedAttention(attention, apply) as Tensor | Tensor[]);
  recording.isLoss = true;
  return outputs;
}

/** New values of the weights that the forward pass assigned, such as moving averages, by weight name. */
function assignments(
  model: LayersModel,
  recording: Recording,
  names: ReadonlyMap<object, string>,
): Map<string, ValueId> {
  const assigned = new Map<string, ValueId>();
  const weights = new Map(recording.weights.map((weight) => [weight.name, weight.read]));
  for (const weight of model.weights as unknown as { val: { dataId: object } }[]) {
    const name = names.get(weight) ?? '';
    const before = weights.get(name);
    const now = before === undefined ? undefined : recording.valueOf(weight.val);
    if (now === undefined || now === before) continue;
    const { dtype } = recording.values[now] as Value;
    if (dtype !== 'float32') {
      throw new GraphError('unsupported', `the program assigns the weight ${name}, of ${dtype}; make it float32`);
    }
    assigned.set(name, now);
  }
  return assigned;
}

function variablesOf(
  weights: readonly RecordedWeight[],
  gradients: ReadonlyMap<ValueId, ValueId>,
  assigned: ReadonlyMap<string, ValueId>,
): Variable[] {
  const variables: Variable[] = [];
  for (const { name, value, shape, layer, trainable } of weights) {
    const gradient = gradients.get(value);
    const next = assigned.get(name);
    if (trainable && next !== undefined) {
      throw new GraphError(
        'unsupported',
        `the program assigns the trainable weight ${name} itself; make it not trainable`,
      );
    }
    const localGradient = trainable ? gradient : next;
    if (localGradient === undefined) continue;
    variables.push({
      index: variables.length,
      name,
      value,
      shape,
      layer,
      kind: gradient === undefined ? 'averaged' : 'trained',
      localGradient,
    });
  }
  return variables;
}

/** Attaches each trainable variable's weight constraint, if any. */
function constrained({ model, backend, names }: Session, variables: readonly Variable[]): Variable[] {
  const layerWeights = model.weights as unknown as { constraint: Constraint | null }[];
  const constraints = new Map(layerWeights.map((weight) => [names.get(weight), weight.constraint]));
  return variables.map((variable) => {
    const constraint = variable.kind === 'trained' ? constraints.get(variable.name) : undefined;
    return constraint ? { ...variable, constraint: constraintGraph(backend, variable, constraint) } : variable;
  });
}

function finish(
  { recording }: Session,
  parts: Pick<Graph, 'variables' | 'feeds' | 'outputs'> & { loss?: ValueId },
): Graph {
  const owned = new Set(parts.variables.map(({ value }) => value));
  const frozen: Constant[] = recording.weights
    .filter(({ value }) => !owned.has(value))
    .map(({ name, value, initial }) => ({ value, data: initial, weight: name }));
  const graph = prune({
    values: recording.values,
    nodes: recording.nodes,
    constants: [...recording.constants, ...frozen],
    randomInputs: recording.randomInputs.map(({ value, seed, sample }) => ({
      value,
      distribution: distributionOf(sample, seed),
    })),
    layerCount: recording.layerCount,
    ...parts,
  });
  return fuse(withEmbeddingSizes(graph));
}

/** Normalizes a channels-last feed of values from 0 to 255. */
function normalizeInput(pixels: Tensor, preprocessing: Preprocessing | undefined): Tensor {
  if (preprocessing === undefined) return pixels;
  const { scale, offset } = affineOf(preprocessing);
  const scaled = tf.mul(pixels, constantOf(scale));
  return offset.every((each) => each === 0) ? scaled : tf.add(scaled, constantOf(offset));
}

/** Scalars broadcast faster. */
function constantOf(values: Float32Array): Tensor {
  return new Set(values).size === 1 ? tf.scalar(values[0] as number) : tf.tensor1d(values);
}

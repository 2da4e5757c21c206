import { isEncoding } from '../../../data/csv/encoding.ts';
import { mapInputs } from '../../../engine/kernel-call.ts';
import type { DType } from '../../../engine/tensor.ts';
import { type Tensor, tf } from '../../../engine/tf.ts';
import { GraphError } from '../../../errors/graph-error.ts';
import { fuse } from '../../../graph/fuse.ts';
import type { Constant } from '../../../graph/graph.ts';
import { asWeight } from '../../../graph/layers.ts';
import { weightOrigins } from '../../../graph/named-weights.ts';
import { prune } from '../../../graph/prune.ts';
import { Recording, type WeightOrigin } from '../../../graph/recording.ts';
import type { SavedModel } from '../../../graph/saved-model.ts';
import { applyModel, forward, type Session } from '../../../graph/session.ts';
import { uniqueName } from '../../../graph/weight-names.ts';
import type { CallHandler } from '../../../layers/layer-calls.ts';
import { withStandardOperators } from './patterns.ts';
import type { Inference, LayerNode } from './translate.ts';

/**
 * Gives the weights of the loaded model their names in the checkpoint. They are matched as `loadModel` matches them: by
 * position in a HayateModel, and otherwise by name.
 */
export function savedOrigins({ tree }: Session, saved: SavedModel): Map<object, WeightOrigin> {
  const origins = weightOrigins(tree);
  const isByPosition = String(saved.topology['class_name']).startsWith('Hayate');
  const byName = new Map(saved.weights.map((weight) => [weight.layersName, weight]));
  for (const [at, { variable }] of tree.weights.entries()) {
    const weight = isByPosition ? saved.weights[at] : byName.get(variable.originalName);
    if (weight === undefined) {
      const problem = `the checkpoint has no values for the weight ${variable.originalName}`;
      throw new GraphError('unsupported', `${problem}; pass the program that the job has trained as --program`);
    }
    const { dataId } = asWeight(variable).val;
    origins.set(dataId, { ...origins.get(dataId)!, name: weight.name });
  }
  return origins;
}

/** Traces what `loadModel` predicts for one batch size. Throws if the model fails. */
export function traceInference(
  session: Session,
  origins: ReadonlyMap<object, WeightOrigin>,
  { metadata }: SavedModel,
  batchSize: number,
): Inference {
  const { model, nodes } = session.tree;
  const recording = new Recording(session.backend, origins);
  const paths = new Map(nodes.map(({ layer, path }) => [layer, path]));
  const handle: CallHandler = (call, next) => {
    const firstNode = recording.nodes.length;
    const outputs = session.handle(call, next);
    const added: LayerNode[] = recording.nodes.slice(firstNode);
    for (const node of added) node.layerName ??= paths.get(call.layer) ?? call.layer.name;
    return outputs;
  };
  const traced = { ...session, recording, handle };
  const inputs = model.inputs.map(({ shape, dtype }) =>
    recording.feed([batchSize, ...(shape.slice(1) as number[])], dtype as DType),
  );
  const predict = () => applyModel(traced, inputs, false).predictions.map((output) => inTargetUnits(output, metadata));
  const outputs = forward(traced, () => predict().map((output) => recording.valueOf(output))).result;
  const weights = recording.weights.map(({ name, value, initial }) => ({ value, data: initial, weight: name }));
  const graph = prune({
    values: recording.values,
    nodes: withSharedConstants(recording),
    constants: [...recording.constants, ...weights],
    randomInputs: recording.randomInputs.map(({ value }) => ({
      value,
      distribution: { kind: 'uniform', min: 0, max: 1 },
    })),
    variables: [],
    feeds: inputs.map((input) => ({ part: 'x', name: 'x', value: recording.valueOf(input) })),
    outputs,
    layerCount: recording.layerCount,
  });
  // ONNX has one namespace for inputs and outputs, and a layer may have several outputs.
  const names = new Set<string>();
  for (const name of [...model.inputNames, ...model.outputNames]) names.add(uniqueName(name, names));
  const inputNames = [...names].slice(0, inputs.length);
  return { graph: fuse(withStandardOperators(graph)), inputNames, outputNames: [...names].slice(inputs.length) };
}

/** Like `predict`, scales the output back if `csvDataset` has standardized the target. */
function inTargetUnits(output: Tensor, metadata: SavedModel['metadata']): Tensor {
  const csv = metadata?.dataset?.['csv'];
  if (!isEncoding(csv) || !('mean' in csv.target)) return output;
  return tf.add(tf.mul(output, csv.target.std), csv.target.mean);
}

/** Lets the nodes share equal small constants. Each time step would otherwise differ, and form no loop. */
function withSharedConstants({ nodes, constants, values }: Recording): LayerNode[] {
  const keyOf = ({ value, data }: Constant) => `${values[value]!.dtype} ${values[value]!.shape.join()} ${data.join()}`;
  const equal = Map.groupBy(
    constants.filter(({ data }) => data.length < 256),
    keyOf,
  );
  const firsts = new Map(equal.values().flatMap((all) => all.map(({ value }) => [value, all[0]!.value] as const)));
  return nodes.map((node) => ({ ...node, inputs: mapInputs(node, (id: number) => firsts.get(id) ?? id) }));
}

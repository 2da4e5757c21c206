import { muteTfjsWarnings } from '../engine/capture/quiet.ts';
import { override } from '../engine/override.ts';
import { packedWords } from '../engine/quantized-matrix.ts';
import { tf } from '../engine/tf.ts';
import { hasDefaultGates } from '../engine/tfjs/checked-layers.ts';
import { quantizedWeight } from '../engine/tfjs/large-weights.ts';
import type { LayerTree, PlacedWeight } from '../layers/layer-tree.ts';
import type { TrainingProgram } from '../program/define.ts';
import { initialWeightsSource, withNewWeights, withProblemTypeOf } from '../program/pretrained.ts';
import type { Variable } from './graph.ts';
import { asWeight, isCustom, isRandom } from './layers.ts';
import { formerNames } from './named-weights.ts';
import type { WeightOrigin } from './recording.ts';
import { pretrainedParts } from './reference-model.ts';
import { type LoadingRules, type SavedModel, type StateTensor, weightNaming } from './saved-model.ts';
import { deduplicateLayerNames, givenNames, matchesPattern, uniqueName } from './weight-names.ts';

export interface DescribedModel {
  model: SavedModel;
  frozen: StateTensor[];
}

type OriginOf = (weight: PlacedWeight['variable']) => WeightOrigin;

/**
 * Reads the model's topology and initial weights. Call it before the model runs, because running can change the
 * weights. Returns a function that builds the model description for checkpoints. That function treats a weight as
 * frozen unless the weight is in its `variables` argument.
 */
export function describeModel<P>(
  tree: LayerTree,
  origins: ReadonlyMap<object, WeightOrigin>,
  { program, parameters }: { program: TrainingProgram<P>; parameters: P },
): (variables: readonly Variable[]) => DescribedModel {
  using _quiet = muteTfjsWarnings();
  const originOf: OriginOf = (weight) => origins.get(asWeight(weight).val.dataId) as WeightOrigin;
  const topology = topologyOf(tree);
  const layersNames = uniqueWeightNames(tree, topology);
  const weights = tree.weights.map(({ variable }, at) => ({
    name: originOf(variable).name,
    layersName: layersNames[at] as string,
  }));
  // Checkpoints list the frozen weights in the order of `model.weights`, as far as it has them.
  const tensors = [...tree.model.weights, ...tree.weights.map(({ variable }) => variable)];
  const initial = [...new Set(tensors)].map((weight): [string, StateTensor] => {
    const { name, quantized } = originOf(weight);
    const { val } = asWeight(weight);
    const data = val.dataSync() as Float32Array;
    if (quantized === undefined) return [name, { name, shape: val.shape, data }];
    return [name, { name, shape: [packedWords(quantized)], data: quantizedWeight(data, quantized) }];
  });
  let pretrained = pretrainedParts(tree).info;
  if (pretrained && initialWeightsSource(program, parameters, { pretrained }) !== pretrained.source?.name)
    pretrained = withNewWeights(pretrained);
  pretrained &&= withProblemTypeOf(program.loss, pretrained);
  const loading = {
    ...loadingRules(tree, originOf, program.randomWeights ?? []),
    givenNames: givenNames({ topology, weights }),
  };
  return (variables) => {
    const changed = new Set(variables.map(({ name }) => name));
    return {
      model: { topology, weights, weightNaming, loading, ...(pretrained && { pretrained }) },
      frozen: [...new Map(initial).values()].filter(({ name }) => !changed.has(name)),
    };
  };
}

/** A custom layer's `getConfig` may omit the settings that all layers have, such as the name and the input shape. */
function topologyOf({ model, nodes }: LayerTree): Record<string, unknown> {
  using overrides = new DisposableStack();
  for (const { layer } of nodes) {
    if (!isCustom(layer) || 'name' in layer.getConfig()) continue;
    const config = { ...tf.layers.Layer.prototype.getConfig.call(layer), ...layer.getConfig() };
    overrides.use(override(layer, { getConfig: () => config }));
  }
  return model.toJSON(undefined, false) as Record<string, unknown>;
}

/** Makes the layer names in `topology` unique, and returns the resulting name of each weight of the tree. */
function uniqueWeightNames({ members }: LayerTree, topology: object): string[] {
  const layerNames = deduplicateLayerNames(topology);
  const taken = new Set<string>();
  members.forEach(({ layer, weights }, at) => {
    for (const { variable } of weights) {
      const { originalName } = variable;
      const isOwn = originalName.startsWith(`${layer.name}/`);
      taken.add(uniqueName(isOwn ? layerNames[at] + originalName.slice(layer.name.length) : originalName, taken));
    }
  });
  return [...taken];
}

function loadingRules(
  tree: LayerTree,
  originOf: OriginOf,
  randomWeights: readonly string[],
): Omit<LoadingRules, 'givenNames'> {
  const nameOf = ({ variable }: PlacedWeight) => originOf(variable).name;
  const former = formerNames(tree);
  const isOwnState = ({ layer, isTrainable, isFrozen }: PlacedWeight) => isCustom(layer) && !isTrainable && !isFrozen;
  const changed = tree.weights.filter((weight) => former.get(weight.variable) !== nameOf(weight) || isOwnState(weight));
  const fixed = tree.weights.filter((weight) => !originOf(weight.variable).trainable && !isOwnState(weight));
  const needed = fixed.filter(({ variable }) => isRandom(asWeight(variable))).map(nameOf);
  // A bidirectional layer runs copies of the layer that the program has made.
  const defaulted = tree.nodes.filter(({ layer }) => hasDefaultGates((layer as { layer?: object }).layer ?? layer));
  return {
    formerNames: Object.fromEntries(changed.map((weight) => [nameOf(weight), former.get(weight.variable) ?? ''])),
    required: needed.filter((name) => !randomWeights.some((pattern) => matchesPattern(pattern, name))),
    withDefaultGates: defaulted.flatMap(({ weights }) => weights.map(nameOf)),
  };
}

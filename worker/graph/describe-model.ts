import { muteTfjsWarnings } from '../engine/capture/quiet.ts';
import { nf4Shape } from '../engine/nf4.ts';
import type { LayersModel } from '../engine/tf.ts';
import { quantizedWeight } from '../engine/tfjs/large-weights.ts';
import type { TrainingProgram } from '../program/define.ts';
import { initialWeightsSource, withNewWeights } from '../program/pretrained.ts';
import type { Variable } from './graph.ts';
import { leafLayers, weightsOf } from './layers.ts';
import type { WeightOrigin } from './recording.ts';
import { pretrainedParts } from './reference-model.ts';
import type { SavedModel, StateTensor } from './saved-model.ts';
import { deduplicateLayerNames } from './weight-names.ts';

export interface DescribedModel {
  model: SavedModel;
  frozen: StateTensor[];
}

/**
 * Reads the model's topology and initial weights. Call it before the model runs, because running can change the
 * weights. Returns a function that builds the model description for checkpoints. That function treats a weight as
 * frozen unless the weight is in its `variables` argument.
 */
export function describeModel<P>(
  model: LayersModel,
  origins: ReadonlyMap<object, WeightOrigin>,
  { program, parameters }: { program: TrainingProgram<P>; parameters: P },
): (variables: readonly Variable[]) => DescribedModel {
  using _quiet = muteTfjsWarnings();
  const topology = model.toJSON(undefined, false) as Record<string, unknown>;
  const layersNames = uniqueWeightNames(model, topology);
  const all = weightsOf(model).flatMap((weight) => {
    const { name, isQuantized } = origins.get(weight.val.dataId) ?? {};
    if (name === undefined) return [];
    const { shape } = weight.val;
    const data = weight.val.dataSync() as Float32Array;
    return [
      {
        name,
        layersName: layersNames.get(weight) ?? weight.originalName,
        ...(isQuantized ? { shape: nf4Shape(shape), data: quantizedWeight(data, shape) } : { shape, data }),
      },
    ];
  });
  let pretrained = pretrainedParts(model).info;
  if (pretrained && initialWeightsSource(program, parameters, { pretrained }) !== pretrained.source?.name)
    pretrained = withNewWeights(pretrained);
  const distinct = [...new Map(all.map((weight) => [weight.name, weight])).values()];
  return (variables) => {
    const changed = new Set(variables.map(({ name }) => name));
    return {
      model: {
        topology,
        weights: all.map(({ name, layersName }) => ({ name, layersName })),
        ...(pretrained && { pretrained }),
      },
      frozen: distinct.filter(({ name }) => !changed.has(name)).map(({ name, shape, data }) => ({ name, shape, data })),
    };
  };
}

/** Makes the layer names in `topology` unique and returns the resulting weight names. */
function uniqueWeightNames(model: LayersModel, topology: object): Map<unknown, string> {
  const layers = leafLayers(model);
  return new Map(
    deduplicateLayerNames(topology).flatMap((name, at) => {
      const { name: given = '', weights = [] } = layers[at] ?? {};
      return weights.map((weight): [unknown, string] => {
        const { originalName } = weight;
        const isOwn = originalName.startsWith(`${given}/`);
        return [weight, isOwn ? name + originalName.slice(given.length) : originalName];
      });
    }),
  );
}

import { isObject } from '@hayate/crds/object-meta.ts';
import { type KeptPlan, keptDecisions, type SavedPlan, savedPlanSchema } from '../data/plan/data-plan.ts';
import type { Layout } from './format.ts';
import type { JobIdentity } from './identity.ts';

type Settings = Pick<JobIdentity, 'parameters'> & {
  schedule: Pick<JobIdentity['schedule'], 'epochs' | 'globalBatchSize'>;
};

/** Returns the decisions about its data that a job with the settings `now` takes over from its checkpoint, if any. */
export function keptPlan({ identity, model }: Pick<Layout, 'identity' | 'model'>, now: Settings): KeptPlan | undefined {
  if (identity === undefined) return undefined;
  const valuesOf = ({ parameters, schedule: { epochs, globalBatchSize } }: Settings): Record<string, unknown> => ({
    ...parameters,
    epochs,
    globalBatchSize,
  });
  const before = valuesOf(identity);
  const after = valuesOf(now);
  const changed = Object.keys({ ...before, ...after }).filter((name) => before[name] !== after[name]);
  return keptDecisions(identity.dataPlan ?? planOfEarlierRelease(identity, model), new Set(changed));
}

/** Releases 0.7.0 and 0.8.0 stored no plan, but their models and identities show what they had decided. */
function planOfEarlierRelease({ aspects }: JobIdentity, model: Layout['model']): SavedPlan {
  const { config = {}, weights = [] } = model?.pretrained ?? {};
  const outputs = model?.metadata?.classes;
  const { layers } = (model?.topology['config'] ?? {}) as { layers?: { config: Record<string, unknown> }[] };
  const input = layers?.find((layer) => isObject(layer) && 'batch_input_shape' in layer.config);
  const [, length, ...others] = (input?.config['batch_input_shape'] ?? []) as number[];
  // Release 0.7.0 cut every long row, split by each row's own hash, and wrote no aspect `defaults`.
  const isFirstRelease = !aspects['defaults'];
  const problemType = config['problem_type'] ?? 'single_label_classification';
  // A list of JSON in a CSV cell kept its escapes, so the class of `café` was named `caf\u00e9`.
  const hasEscapes = problemType === 'multi_label_classification' && outputs?.some((name) => name.includes('\\u'));
  const spellings = hasEscapes
    ? outputs!.map((name) =>
        name.replaceAll(/\\u([\da-f]{4})/g, (_, code) => String.fromCharCode(Number.parseInt(code, 16))),
      )
    : undefined;
  return savedPlanSchema.parse({
    // Both sides of a pair had to fit into the context together.
    maxLength: config['max_position_embeddings'] ?? config['n_positions'],
    ...(others.length === 0 && { sequenceLength: length }),
    ...((isFirstRelease || aspects['longRows'] === 'cut') && { cutsRows: true }),
    ...(outputs && { task: { problemType, outputs, spellings } }),
    split: isFirstRelease ? 'byRow' : 'byClass',
    trainedTokenIds: [...new Set(weights.flatMap(({ tokenIds = [] }) => tokenIds))],
  });
}

import type { Layout } from './format.ts';

/** What a job takes over from the checkpoint that it resumes, because today's default could make it fail. */
export interface ResumedDefaults {
  /** The classes of the saved model, in the order of its outputs. */
  classes?: readonly string[] | undefined;
  /** Whether the job has so far cut its rows at the usual length, without having asked for it. */
  cutsAtUsualLength?: boolean;
}

export function defaultsOfCheckpoint({ identity, model }: Pick<Layout, 'identity' | 'model'>): ResumedDefaults {
  if (identity === undefined) return {};
  const { aspects, parameters } = identity;
  // Only the checkpoints of Hayate 0.7 lack the aspect `defaults`.
  const hadFormerLength = !aspects['defaults'] && !('sequenceLength' in parameters);
  return { classes: model?.metadata?.classes, cutsAtUsualLength: hadFormerLength || aspects['longRows'] === 'cut' };
}

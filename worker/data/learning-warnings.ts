import type { Warning } from '@hayate/crds/warnings.ts';
import { onlyEvaluates, type WorkerConfig } from '@hayate/crds/worker-config.ts';
import { formatCount, formatInteger, quoted } from '../format.ts';
import type { FrozenEndToken } from '../program/pretrained.ts';
import { totalSteps } from './epochs.ts';
import type { TrainingText } from './scope.ts';

/*
 * Some valid jobs give a weaker model than their users expect. The warnings below say why. They are heuristics, so they
 * refuse nothing and change nothing.
 */

/** Packing causes a warning only in a job with fewer steps than this. */
const fewSteps = 100;
/** Packing causes a warning only if the job would have at least this many times as many steps without packing. */
const minStepsFactor = 3;

export interface JobToReview {
  training: Pick<WorkerConfig['training'], 'program' | 'steps' | 'epochs' | 'globalBatchSize' | 'microBatchSize'>;
  /** The number of ranks that the spec asks for, even if an elastic job runs with fewer. */
  maxWorldSize: number;
  /** The number of training samples of all ranks. */
  samples: number | undefined;
  text: TrainingText;
  frozenEndToken: FrozenEndToken | undefined;
}

/** Returns the reasons why a job may learn little. Both `hayate validate` and rank 0 show them. */
export function learningWarnings(job: JobToReview): Warning[] {
  if (onlyEvaluates(job)) return [];
  return [...packingWarning(job), ...plainPromptsWarning(job), ...endTokenWarning(job)];
}

function packingWarning({ training, maxWorldSize, samples, text: { unpackedSamples } }: JobToReview): Warning[] {
  if (unpackedSamples === undefined || training.steps !== undefined) return [];
  const steps = totalSteps(training, samples);
  if (steps >= fewSteps) return [];
  const unpackedSteps = totalSteps(training, unpackedSamples);
  if (unpackedSteps < minStepsFactor * steps) return [];
  // The API refuses a batch that cannot give each rank one micro-batch.
  const minBatchSize = maxWorldSize * (training.microBatchSize ?? 1);
  const smallerBatch =
    training.globalBatchSize > minBatchSize ? `lower training.globalBatchSize as far as ${minBatchSize}, or ` : '';
  // Keep this message under 400 bytes, because a finished job's status may cut longer warnings.
  const message =
    `the job has only ${formatCount(steps, 'step')} and may learn little, because packing puts several rows into ` +
    `each sample; for more steps, ${smallerBatch}raise training.epochs; packing: false gives about ` +
    `${formatInteger(unpackedSteps)} steps, but makes the job longer in proportion to its steps; ` +
    `to keep the few steps, set packing: true`;
  return [{ reason: 'FewSteps', message }];
}

function plainPromptsWarning({ training, text: { plainSources = [] } }: JobToReview): Warning[] {
  if (plainSources.length === 0) return [];
  const edits = plainSources.map(({ number, asChats }) =>
    number === undefined ? `set data: ${asChats}` : `write source ${number} of data as ${asChats}`,
  );
  const forBaseModel = training.program.builtin === 'dpo' ? '' : ', or set format: prompt-completion';
  const message =
    'prompts and answers that are strings are trained as plain text, without the chat template; ' +
    `for a base model, ignore this warning${forBaseModel}; ` +
    `to train them as chats, ${edits.join(', and ')}; validationData needs the same columns`;
  return [{ reason: 'ChatTemplateUnused', message }];
}

function endTokenWarning({ training, text, frozenEndToken }: JobToReview): Warning[] {
  if (!text.hasChats || frozenEndToken === undefined) return [];
  const remedy =
    training.program.builtin === 'dpo'
      ? 'train a causal-lm stage first (both answers of a pair end with the token, so dpo cannot teach it); for that stage,'
      : 'start a new job (a resumed job is refused as ModelChanged), and';
  // Keep this message short. A finished job's status cuts long warnings, and the line to set comes last.
  const message =
    `a base model may not learn to stop: LoRA freezes the end token ${quoted(frozenEndToken.text)}, which is not in ` +
    "the model's eos_token_id; for a model that was already trained for chat, ignore this warning; " +
    `otherwise ${remedy} ${frozenEndToken.advice}`;
  return [{ reason: 'FrozenEndToken', message }];
}

import type { Warning } from '@hayate/crds/warnings.ts';
import { onlyEvaluates, type WorkerConfig } from '@hayate/crds/worker-config.ts';
import { quoted } from '../format.ts';
import type { FrozenEndToken } from '../program/pretrained.ts';
import type { TrainingText } from './scope.ts';

/*
 * Some valid jobs give a weaker model than their users expect. The warnings below say why. They are heuristics, so they
 * refuse nothing and change nothing.
 */

export interface JobToReview {
  training: Pick<WorkerConfig['training'], 'program' | 'steps'>;
  text: TrainingText;
  frozenEndToken: FrozenEndToken | undefined;
}

/** Returns the reasons why a job may learn little. Both `hayate validate` and rank 0 show them. */
export function learningWarnings(job: JobToReview): Warning[] {
  if (onlyEvaluates(job)) return [];
  return [...plainPromptsWarning(job), ...endTokenWarning(job)];
}

function plainPromptsWarning({ training, text: { plainSources = [] } }: JobToReview): Warning[] {
  if (plainSources.length === 0) return [];
  const edits = plainSources.map(({ number, asChats }) =>
    number === undefined ? `set data: ${asChats}` : `write source ${number} of data as ${asChats}`,
  );
  const forBaseModel = ['dpo', 'reward-model'].includes(training.program.builtin ?? '')
    ? ''
    : ', or set format: prompt-completion';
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

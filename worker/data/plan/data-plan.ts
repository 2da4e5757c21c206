import { z } from 'zod';
import { formatCount, formatInteger } from '../../format.ts';
import type { NumericLabels, ProblemType } from '../../program/pretrained.ts';
import type { ContentSplit } from '../content-split.ts';
import type { TextFormat } from '../corpus/documents.ts';
import type { TrainingText } from '../scope.ts';
import { evaluatedRowsSchema } from './evaluated-rows.ts';
import type { SplitRule } from './split.ts';

/*
 * A fine-tuning job decides once what its data means. Rank 0 makes the plan, all ranks get it, and each checkpoint
 * stores it. A job that resumes keeps these decisions, so a new default needs no code for older checkpoints.
 */

/** A missing decision is still to be made, or does not apply to the program. */
export const dataPlanSchema = z
  .object({
    /** A digest of the rows for which the packing was chosen. */
    rows: z.string(),
    /** A digest of each source's tokens, in the order of `layouts`. An export records them. */
    sourceDigests: z.array(z.string()),
    /** A digest of the rows of each source of `data`, by which an evaluation knows what the model has trained on. */
    contentDigests: z.array(z.string()),
    /** Set if the job has `steps: 0`. */
    evaluated: evaluatedRowsSchema,
    /** The layouts of the sources of `data`, followed by those of `validationData`. */
    layouts: z.array(z.object({ formats: z.array(z.string<TextFormat>()), hasChats: z.boolean() })),
    /** The default length is at most this long, unless many rows are longer. */
    usualLength: z.int(),
    /** The default length never exceeds this. */
    maxLength: z.int(),
    /** Whether a row that exceeds `sequenceLength` is cut. Otherwise it is left out. */
    cutsRows: z.boolean(),
    sequenceLength: z.int(),
    /** The most rows in a sample that the model is built for. Null if there is no limit, or no packing. */
    maxDocuments: z.int().nullable(),
    /** A lower limit for the training samples, if tight packing would leave too few steps. */
    trainingDocuments: z.int().nullable(),
    task: z.object({
      problemType: z.string<ProblemType>(),
      reading: z.enum(['class', 'score', 'set', 'vector']).optional(),
      outputs: z.array(z.string()),
      spellings: z.array(z.string()).optional(),
      numericLabels: z.optional(z.string<NumericLabels>()),
      scale: z.object({ means: z.array(z.number()), deviations: z.array(z.number()) }).optional(),
      hasNewHead: z.literal(true).optional(),
    }),
    split: z.string<SplitRule>(),
    /** The tokens whose rows LoRA trains too, because the base model has not learned to end an answer. */
    trainedTokenIds: z.array(z.int()),
    /** The validation rows whose prompts are completed as samples. `source` is an index into `layouts`. */
    promptRows: z.array(z.object({ source: z.int(), fileIndex: z.int(), offset: z.int() })),
  })
  .partial();
export type DataPlan = z.output<typeof dataPlanSchema>;

/** What a built-in program has found out about its data. The program's training dataset carries it. */
export interface PlannedData {
  plan: DataPlan;
  split: ContentSplit;
  text?: TrainingText;
}

const ofSources = ['data', 'validationData', 'format', 'chatTemplate'];
const ofLength = [...ofSources, 'sequenceLength', 'packing', 'config'];

/** For each decision, the settings by whose change the user asks for a new one. */
const settingsOf: Partial<Record<keyof DataPlan, readonly string[]>> = {
  layouts: ofSources,
  usualLength: ['sequenceLength', 'config'],
  maxLength: ['sequenceLength', 'config'],
  cutsRows: ['sequenceLength'],
  sequenceLength: ofLength,
  maxDocuments: ofLength,
  trainingDocuments: [...ofLength, 'validationSplit', 'epochs', 'globalBatchSize'],
  task: ['classes', 'problemType', 'listFormat'],
};

/** Returns the decisions of a saved plan that still hold after the user has changed these settings. */
export function keptDecisions(saved: DataPlan, changed: ReadonlySet<string>): DataPlan {
  const holds = (decision: string) => !settingsOf[decision as keyof DataPlan]?.some((name) => changed.has(name));
  return Object.fromEntries(Object.entries(saved).filter(([decision]) => holds(decision)));
}

/** Describes a new plan in one line. */
export function describePlan({ layouts, sequenceLength, task, trainedTokenIds = [], ...plan }: DataPlan): string {
  const maxRows = plan.trainingDocuments ?? plan.maxDocuments;
  const parts = [
    layouts?.map((layout) => layout.formats.join(' and ') + (layout.hasChats ? ' as chats' : '')).join(', '),
    sequenceLength && `sequenceLength ${formatInteger(sequenceLength)}`,
    sequenceLength && `longer rows are ${plan.cutsRows ? 'cut' : 'left out'}`,
    maxRows && `at most ${formatCount(maxRows, 'sequence')} in a sample`,
    task && `${task.problemType} with ${formatCount(task.outputs.length, 'output')}`,
    task?.scale && 'the head learns standardized scores',
    plan.evaluated?.size !== 0 && 'held out by the hash of the content',
    trainedTokenIds.length > 0 && `LoRA also trains ${formatCount(trainedTokenIds.length, 'token')}`,
  ];
  return `data plan: ${parts.filter(Boolean).join('; ')}`;
}

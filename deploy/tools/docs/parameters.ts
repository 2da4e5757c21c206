import causalLm from '@hayate/worker/builtin/causal-lm.ts';
import dpo from '@hayate/worker/builtin/dpo.ts';
import { fineTuningParameters } from '@hayate/worker/builtin/fine-tuning.ts';
import imageClassification from '@hayate/worker/builtin/image-classification.ts';
import rewardModel from '@hayate/worker/builtin/reward-model.ts';
import { source } from '@hayate/worker/builtin/sources.ts';
import { textParameters } from '@hayate/worker/builtin/text.ts';
import textClassification from '@hayate/worker/builtin/text-classification.ts';
import { z } from 'zod';
import { code, table } from './markdown.ts';

/** Each program, with the schema that it extends. */
const programs = [
  ['causal-lm', causalLm, textParameters],
  ['dpo', dpo, textParameters],
  ['reward-model', rewardModel, textParameters],
  ['text-classification', textClassification, textParameters],
  ['image-classification', imageClassification, fineTuningParameters],
] as const;

/** The page with the parameters of the fine-tuning programs, from the descriptions in their schemas. */
export function parameterSections(): string[] {
  return [
    'These are the parameters of the built-in programs that ' +
      '[fine-tune a Hugging Face model](../guides/hugging-face.md). They belong in `spec.training.parameters`. ' +
      '[Formats of data](data-formats.md) describes the rows, and the defaults that follow from them.',
    '## All programs',
    parameterTable(fineTuningParameters),
    '## Programs for text',
    'All programs but `image-classification` have these parameters.',
    parameterTable(textParameters, fineTuningParameters),
    '### Fields of a source',
    parameterTable(source),
    ...programs.flatMap(([name, { parameters }, extended]) => {
      if (!(parameters instanceof z.ZodObject)) throw new Error(`the parameters of ${name} are not an object`);
      return [`## ${name}`, parameterTable(parameters, extended)];
    }),
  ];
}

/** Lists the parameters that `extended` lacks or describes differently. */
function parameterTable(schema: z.ZodObject, extended?: z.ZodObject): string {
  const rows = Object.entries<z.ZodType>(schema.shape).flatMap(([name, parameter]) => {
    const { description } = parameter;
    if (description === undefined) throw new Error(`the parameter ${name} has no description; add .describe()`);
    if (extended?.shape[name]?.description === description) return [];
    return [[code(name), `${description} ${defaultOf(parameter)}`.trim()]];
  });
  return table(['parameter', 'description'], rows);
}

/** A default that the program applies, and not the schema, is in the parameter's description instead. */
function defaultOf(parameter: z.ZodType): string {
  const absent = parameter.safeParse(undefined);
  if (!absent.success) return 'Required.';
  return absent.data === undefined ? '' : `Default: ${code(JSON.stringify(absent.data))}.`;
}

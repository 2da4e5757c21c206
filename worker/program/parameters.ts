import { nearest } from '@hayate/crds/nearest.ts';
import { isObject } from '@hayate/crds/object-meta.ts';
import { quotesAdvice } from '@hayate/crds/program.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { splitBatch } from '@hayate/crds/world-size.ts';
import type { z } from 'zod';
import { ConfigurationError, callProgram, ProgramError } from '../errors/program-error.ts';
import { validationSchema } from './check-validation.ts';
import type { TrainingProgram } from './define.ts';
import { optionProblems } from './options.ts';

/** Parses training.parameters with the program's schema. Throws a {@link ConfigurationError} listing all problems. */
export function parseParameters(program: TrainingProgram, given: Readonly<Record<string, unknown>>): unknown {
  const schema = program.parameters;
  if (schema === undefined) return given;
  const parsed = callProgram('parameters', () => schema.safeParse(withNullPrototypes(given), { reportInput: true }));
  const problems = unknownKeys(schema as Schema, given, 'training.parameters');
  for (const issue of parsed.error?.issues ?? []) {
    const { path, message, keys = [] } = issue as typeof issue & { keys?: string[] };
    const hints = keys.flatMap((key) =>
      builtinNameOf(key) === undefined ? [] : [`; write ${builtinNameOf(key)} for ${key}`],
    );
    if (needsQuotes(issue)) hints.push(`; ${quotesAdvice}`);
    problems.push(`${['training.parameters', ...path.map(String)].join('.')}: ${message}${hints.join('')}`);
  }
  if (problems.length > 0) throw new ConfigurationError(problems);
  return parsed.data;
}

/** Whether a boolean was given where the schema, or one of the options of a union, expects a string. */
function needsQuotes(issue: z.core.$ZodIssue): boolean {
  if ('errors' in issue) return issue.errors.flat().some(needsQuotes);
  return issue.code === 'invalid_type' && issue.expected === 'string' && typeof issue.input === 'boolean';
}

type Job = Pick<TrainingJobSpec, 'training' | 'checkpoint'>;

/**
 * Like {@link parseParameters}, but also rejects `gradientAccumulationSteps` in the parameters or in the program's
 * optimizer. Users of other trainers expect that setting, so the error says which settings give the same training.
 */
export function parseJobParameters(program: TrainingProgram, job: Job, worldSize: number): unknown {
  const given = job.training.parameters;
  rejectAccumulation('training.parameters', given, job, worldSize);
  const parameters = parseParameters(program, given);
  const optimizer: unknown = callProgram('optimizer', () => program.optimizer(parameters));
  rejectAccumulation("the program's optimizer", optimizer, job, worldSize);
  return parameters;
}

function rejectAccumulation(where: string, settings: unknown, { training, checkpoint }: Job, worldSize: number): void {
  const factor = isObject(settings) ? settings['gradientAccumulationSteps'] : undefined;
  if (factor === undefined) return;
  const problem = `${where} has gradientAccumulationSteps, but a step is one optimizer update, and its batch is split into micro-batches as memory requires`;
  if (typeof factor !== 'number' || !Number.isInteger(factor) || factor <= 1)
    throw new ConfigurationError([`${problem}; remove it`]);
  const stepCounts = {
    'training.steps': training.steps,
    'training.parameters.validationEverySteps': training.parameters['validationEverySteps'],
    'checkpoint.everySteps': checkpoint.everySteps,
  };
  const inUpdates = Object.entries(stepCounts).flatMap(([name, steps]) =>
    typeof steps === 'number' ? `${name}: ${Math.ceil(steps / factor)}` : [],
  );
  const { batchSize } = splitBatch(training.globalBatchSize, worldSize);
  throw new ConfigurationError([
    `${problem}; remove it, and set training.globalBatchSize: ${factor * training.globalBatchSize}`,
    `if your step counts meant batches, set ${inUpdates.join(', ')}`,
    `to keep the samples per pass, also set training.microBatchSize: ${batchSize}`,
  ]);
}

/** Calls the program's `validation.schedule`, and returns the program with the resulting interval filled in. */
export function withValidationSchedule(program: TrainingProgram, parameters: unknown): TrainingProgram {
  const { validation, ...withoutValidation } = program;
  if (validation?.schedule === undefined) return program;
  const { schedule, ...others } = validation;
  const interval = callProgram('validation.schedule', () => schedule(parameters));
  if (interval === false) return withoutValidation;
  const scheduled = { ...others, ...interval };
  const problems = optionProblems(validationSchema, scheduled, 'validation');
  if (problems.length > 0) throw new ProgramError('notAProgram', `with validation.schedule, ${problems.join('; ')}`);
  return { ...program, validation: scheduled };
}

/**
 * Makes a deep copy in which every object has a null prototype. Otherwise zod would treat the inherited `constructor`
 * property as a parameter that the user has set.
 */
function withNullPrototypes(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(withNullPrototypes);
  if (typeof value !== 'object' || value === null) return value;
  const copy = Object.create(null) as Record<string, unknown>;
  for (const [key, inner] of Object.entries(value)) copy[key] = withNullPrototypes(inner);
  return copy;
}

/**
 * The fields of a zod schema that hold nested schemas. The code looks for these fields instead of using zod's classes,
 * because a training program may use its own copy of zod.
 */
interface Schema {
  shape?: Readonly<Record<string, Schema>>;
  def?: { catchall?: unknown; innerType?: Schema; element?: Schema; in?: Schema };
}

/** Maps PEFT, TRL and Axolotl parameter names to Hayate's names, for error hints. Keys are lowercase without `_`. */
const otherNames = new Map([
  ['r', 'rank'],
  ['loraalpha', 'alpha'],
  ['loradropout', 'dropout'],
  ['maxlength', 'sequenceLength'],
  ['patience', 'earlyStoppingPatience'],
  ['userslora', 'useRslora'],
  ['specialtokens', 'addedTokens'],
  ['targetmodules', 'targetModules'],
]);

const builtinNameOf = (key: string) => otherNames.get(key.replaceAll('_', '').toLowerCase());

/** Returns an error message for each unknown key, at any depth. zod alone would silently drop unknown keys. */
function unknownKeys({ shape, def = {} }: Schema, given: unknown, path: string): string[] {
  const { catchall, innerType = def.in, element } = def;
  if (innerType !== undefined) return unknownKeys(innerType, given, path);
  if (element !== undefined && Array.isArray(given))
    return given.flatMap((each, at) => unknownKeys(element, each, `${path}.${at}`));
  if (!isObject(shape) || !isObject(given)) return [];
  const known = Object.keys(shape);
  return Object.entries(given).flatMap(([key, value]) => {
    if (known.includes(key)) return unknownKeys(shape[key]!, value, `${path}.${key}`);
    if (catchall !== undefined) return [];
    const suggestion = known.find((each) => each === builtinNameOf(key)) ?? nearest(key, known);
    const hint = suggestion === undefined ? `it has ${known.join(', ') || 'none'}` : `did you mean ${suggestion}?`;
    return [`${path}.${key}: the program has no such parameter; ${hint}`];
  });
}

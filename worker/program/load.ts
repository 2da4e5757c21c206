import { existsSync, statSync } from 'node:fs';
import path from 'node:path';
import { pathToFileURL } from 'node:url';
import { isObject } from '@hayate/crds/object-meta.ts';
import { codeFieldOf } from '@hayate/crds/program.ts';
import { z } from 'zod';
import { muteTfjsWarnings } from '../engine/capture/quiet.ts';
import { withMathRandom } from '../engine/seeded-random.ts';
import { adviceOnPath, ProgramError, textOf } from '../errors/program-error.ts';
import { applyNetworkSettings } from '../io/network.ts';
import { lossSchema } from './check-loss.ts';
import { validationSchema } from './check-validation.ts';
import type { TrainingProgram } from './define.ts';
import { callable, matching, optionProblems, options } from './options.ts';
import { provideToPrograms } from './provided-packages.ts';

/** Where a training program comes from. Either `builtin` or `module` is always set. */
export interface ProgramSource {
  builtin?: BuiltinName | undefined;
  /** The path of a .ts, .js or .mjs file. A relative path starts at the worker's working directory. */
  module?: string | undefined;
  /** The path of a module that calls `defineArchitecture`. Used only with `builtin`. */
  architecture?: string | undefined;
}

/** Absolute path of the user's module: the program itself, or the `architecture` module of a built-in program. */
export function moduleFile(source: ProgramSource, workingDirectory: string): string | undefined {
  const module = source[codeFieldOf(source)];
  return module === undefined ? undefined : path.resolve(workingDirectory, module);
}

/**
 * Loads a training program. Throws a {@link ProgramError} that lists all its problems.
 * @param seed seeds Math.random while the program's module runs
 */
export async function loadProgram(source: ProgramSource, workingDirectory: string, seed = 0): Promise<TrainingProgram> {
  const file = moduleFile(source, workingDirectory);
  const field = codeFieldOf(source);
  if (file === undefined) return loadBuiltin(source.builtin!);
  // Require a regular file: reading a FIFO would block until it has a writer.
  if (statSync(file, { throwIfNoEntry: false })?.isFile() !== true) {
    const advice =
      source[field] === file
        ? 'give the path of a .ts or .js module'
        : `training.program.${field} is ${source[field]}, which is relative to ${workingDirectory}; use hayate submit to upload a local program, or give its absolute path in the image or its path in program.configMap`;
    throw new ProgramError('moduleMissing', `there is no ${source.builtin ? field : 'program'} at ${file}; ${advice}`);
  }
  provideToPrograms();
  applyNetworkSettings(process.env, console.warn);
  const problems: string[] = [];
  const { value: program } = await withMathRandom(seed, 'module', () => importDefault(file, problems));
  if (source.builtin !== undefined) {
    if (isObject(program) && 'modelType' in program) return loadBuiltin(source.builtin);
    const advice = 'write `export default defineArchitecture({ … })`';
    throw new ProgramError('notAProgram', `${file} is not an architecture; ${advice}`);
  }
  if (problems.length === 0) problems.push(...problemsOf(program));
  if (problems.length > 0) {
    throw new ProgramError('notAProgram', `${file} is not a training program: ${problems.join('; ')}`);
  }
  return program as TrainingProgram;
}

/**
 * The URLs of the built-in programs, which are imported dynamically. A static import would break the layering of the
 * worker: built-in programs import the public API in api.ts, and the worker's own modules must not depend on that file.
 */
const builtins = {
  mnist: new URL('../builtin/mnist.ts', import.meta.url),
  resnet50: new URL('../builtin/resnet50.ts', import.meta.url),
  gpt2: new URL('../builtin/gpt2.ts', import.meta.url),
  'causal-lm': new URL('../builtin/causal-lm.ts', import.meta.url),
  dpo: new URL('../builtin/dpo.ts', import.meta.url),
  'reward-model': new URL('../builtin/reward-model.ts', import.meta.url),
  'text-classification': new URL('../builtin/text-classification.ts', import.meta.url),
  'image-classification': new URL('../builtin/image-classification.ts', import.meta.url),
};

export type BuiltinName = keyof typeof builtins;

export async function loadBuiltin(name: BuiltinName): Promise<TrainingProgram> {
  return ((await import(builtins[name].href)) as { default: TrainingProgram }).default;
}

async function importDefault(file: string, problems: string[]): Promise<unknown> {
  let namespace: { default?: unknown };
  try {
    using _quiet = muteTfjsWarnings();
    namespace = (await import(pathToFileURL(file).href)) as { default?: unknown };
  } catch (error) {
    throw importFailure(file, error);
  }
  if (namespace.default === undefined)
    problems.push('it has no default export; write `export default defineTraining({ … })`');
  return namespace.default;
}

function importFailure(file: string, error: unknown): ProgramError {
  const message = error instanceof Error ? error.message : `it threw ${textOf(error)}`;
  return new ProgramError(
    'moduleFailed',
    `${file} cannot be loaded: ${message}${adviceOn(message)}${adviceOnPath(error)}`,
    { cause: error },
  );
}

function adviceOn(message: string): string {
  const tensorFlow = /Cannot find (?:package|module) '(@tensorflow\/[^']+)'/.exec(message)?.[1];
  if (tensorFlow !== undefined) {
    return `; a program does not import ${tensorFlow}: its functions get TensorFlow.js as their argument tf`;
  }
  if (message.includes('needs an import attribute of "type: json"')) {
    return `; write import … from '….json' with { type: 'json' }`;
  }
  const name = /does not provide an export named '(\w+)'/.exec(message)?.[1];
  if (name !== undefined) return `; if it is a type, write import { type ${name} }, since Node only strips types`;
  if (message.startsWith('Directory import')) return '; name the file in it, such as index.ts';
  if (message.startsWith('Unknown file extension')) return '; a program is a module in TypeScript or JavaScript';
  const missing = /Cannot find module '(\/[^']+)'/.exec(message)?.[1];
  const suggestion = ['.ts', '.js', '.mjs'].find(
    (extension) => missing !== undefined && existsSync(missing + extension),
  );
  return suggestion === undefined ? '' : `; add the file extension: ${path.basename(missing ?? '')}${suggestion}`;
}

function problemsOf(program: unknown): string[] {
  if (typeof program !== 'object' || program === null) {
    return [
      `its default export is ${program === null ? 'null' : `a ${typeof program}`}; it must be defineTraining({ … })`,
    ];
  }
  return optionProblems(programSchema, program);
}

const programSchema = options(
  {
    // The check avoids instanceof, because a program may bring its own copy of zod.
    parameters: matching((value) => isObject(value) && 'safeParse' in value, 'must be a zod schema').optional(),
    model: callable('must be a function: (tf) => tf.sequential(…)'),
    optimizer: callable("must be a function: () => ({ kind: 'adam', learningRate: 0.001 })"),
    data: callable('must be a function: () => ({ numSamples, x, y })'),
    initialWeights: z
      .union(
        [z.string(), z.function()],
        'must be the URL or the path of a file, job:NAME, or a function that returns one',
      )
      .optional(),
    randomWeights: z.array(z.string(), "must be a list of names of weights, such as ['projection/*']").optional(),
    callbacks: callable(
      'must be a function: () => ({ onMetrics, onEnd }); validation: { everySteps, patience } stops early',
    ).optional(),
    exampleTargets: callable('must be a function: ({ batchSize }) => ({ y: new Int32Array(batchSize) })').optional(),
    maxSkippedSamples: z
      .union([z.int().min(0, 'must be at least 0'), z.function()], 'must be an integer, or a function that returns one')
      .optional(),
    loss: lossSchema,
    validation: validationSchema,
  },
  { subject: 'the program', advice: adviceFor },
);

function adviceFor(name: string): string | undefined {
  if (name === 'classWeights' || name === 'classWeight')
    return "write loss: { fn: 'softmaxCrossEntropy', classWeight: { 0: 1, 1: 5 } }";
  if (name === 'sampleWeights' || name === 'sampleWeight')
    return 'put them in the batches: yield { x, y, sampleWeight }';
  if (name === 'epochs' || name === 'steps' || name === 'batchSize')
    return 'the manifest has training.steps, training.epochs and training.globalBatchSize';
  if (name === 'earlyStopping' || name === 'patience')
    return 'validation: { data: …, everySteps: 50, patience: 3 } stops early and keeps the best model';
  if (name === 'evaluate' || name === 'metrics') return "write validation: { data: …, metrics: ['accuracy'] }";
  return undefined;
}

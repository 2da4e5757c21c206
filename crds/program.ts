import { z } from 'zod';
import { withRules } from './cel-rule.ts';

/**
 * Workers mount the program's ConfigMap at `path`, and read that path from the environment variable `variable`. The
 * kubelet of a local cluster writes the files to another directory, and sets the variable to that directory.
 */
export const programMount = { volume: 'hayate-program', path: '/app/program', variable: 'HAYATE_PROGRAM' } as const;

/** The share of the rows that a built-in program holds out. */
export const defaultValidationSplit = 0.1;

/** Advice for a boolean that is given in place of a string. */
export const quotesAdvice = 'put it in quotes, because YAML reads y, n, yes, no, on and off as booleans';

const itemFields = z.object({
  key: z.string().min(1).max(253).describe('Key of the ConfigMap.'),
  path: z.string().min(1).max(1024).describe('File path relative to the mount point. May contain directories.'),
});

const item = withRules(itemFields, {
  rule: "!self.path.startsWith('/') && !self.path.startsWith('..') && !self.path.contains('/../') && !self.path.endsWith('/..')",
  message: "must be a relative path and must not contain '..'",
  fieldPath: '.path',
  holds: ({ path }) => !path.startsWith('/') && !path.startsWith('..') && !`${path}/`.includes('/../'),
});

const configMap = z
  .object({
    name: z.string().min(1).max(253).describe('Name of a ConfigMap in the namespace of the job.'),
    items: z
      .array(item)
      .max(1024)
      .optional()
      .describe('Keys to mount, with their paths. If unset, every key is mounted as a file of the same name.'),
  })
  .describe(
    'ConfigMap that contains the program. If set, module or architecture is a path within it. Workers wait until the ConfigMap exists and read it again on every restart, so use a new ConfigMap name when the program changes.',
  );

const fields = z.object({
  builtin: z
    .enum([
      'mnist',
      'resnet50',
      'gpt2',
      'causal-lm',
      'dpo',
      'reward-model',
      'text-classification',
      'image-classification',
    ])
    .optional()
    .describe('Name of a built-in program.'),
  module: z
    .string()
    .min(1)
    .max(4096)
    .optional()
    .describe(
      "Path of the program's module, in the worker's image or in configMap. Its default export is defineTraining(…).",
    ),
  architecture: z
    .string()
    .min(1)
    .max(4096)
    .optional()
    .describe(
      'Path of a module that adds a Hugging Face model_type to a built-in program. It is found like module, and its default export is defineArchitecture(…).',
    ),
  configMap: configMap.optional(),
});

/** Returns the name of the field of `spec.training.program` that holds the path of the user's code. */
export function codeFieldOf({ builtin }: { builtin?: string | undefined }): 'module' | 'architecture' {
  return builtin === undefined ? 'module' : 'architecture';
}

export const program = withRules(
  fields,
  {
    rule: 'has(self.builtin) != has(self.module)',
    message: 'set exactly one of builtin and module',
    holds: (p) => (p.builtin !== undefined) !== (p.module !== undefined),
  },
  {
    rule: "!has(self.configMap) || !has(self.module) || !self.module.startsWith('/')",
    message: 'with configMap, module must be a relative path in the ConfigMap, such as train.ts',
    fieldPath: '.module',
    holds: (p) => p.configMap === undefined || p.module?.startsWith('/') !== true,
  },
  {
    rule: '!has(self.architecture) || has(self.builtin)',
    message: 'architecture is for built-in programs; import the file in your module instead',
    fieldPath: '.architecture',
    holds: (p) => p.architecture === undefined || p.builtin !== undefined,
  },
  {
    rule: '!has(self.configMap) || !has(self.builtin) || has(self.architecture)',
    message: 'a built-in program needs no ConfigMap; omit configMap, or set architecture to a path in it',
    fieldPath: '.configMap',
    holds: (p) => p.configMap === undefined || p.builtin === undefined || p.architecture !== undefined,
  },
).describe('The training program: either builtin or module.');

export type ProgramSpec = z.output<typeof program>;

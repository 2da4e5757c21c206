import { z } from 'zod';
import type { CelRule } from './cel-rule.ts';

/**
 * How a program in a ConfigMap reaches its workers: the ConfigMap is mounted at `path`, and `variable` holds that path.
 * On one machine the kubelet writes the files elsewhere and sets `variable` accordingly.
 */
export const programMount = { volume: 'hayate-program', path: '/app/program', variable: 'HAYATE_PROGRAM' } as const;

const cel = (...rules: CelRule[]) => ({ 'x-kubernetes-validations': rules });

const oneProgram: CelRule = {
  rule: 'has(self.builtin) != has(self.module)',
  message: 'give exactly one of builtin and module',
};

const moduleInside: CelRule = {
  rule: "!has(self.configMap) || !has(self.module) || !self.module.startsWith('/')",
  message: 'with configMap, module is a path in the ConfigMap, such as train.ts, and does not start with a slash',
  fieldPath: '.module',
};

const moduleOfConfigMap: CelRule = {
  rule: '!has(self.configMap) || !has(self.builtin)',
  message: 'a built-in program needs no ConfigMap; leave out configMap, or give module instead of builtin',
  fieldPath: '.configMap',
};

const pathInside: CelRule = {
  rule: "!self.path.startsWith('/') && !self.path.startsWith('..') && !self.path.contains('/../') && !self.path.endsWith('/..')",
  message: 'must be relative and stay inside the volume: no slash at the start and no ..',
  fieldPath: '.path',
};

const item = z
  .object({
    key: z.string().min(1).max(253).describe('Key of the ConfigMap.'),
    path: z
      .string()
      .min(1)
      .max(1024)
      .describe('Path of the file, relative to the mounted ConfigMap; it may contain folders.'),
  })
  .refine(({ path }) => !path.startsWith('/') && !path.startsWith('..') && !`${path}/`.includes('/../'), {
    message: pathInside.message,
    path: ['path'],
  })
  .meta(cel(pathInside));

const configMap = z
  .object({
    name: z.string().min(1).max(253).describe('Name of a ConfigMap in the namespace of the job.'),
    items: z
      .array(item)
      .max(1024)
      .optional()
      .describe('Keys to mount, each with a path. Omitted = all keys; each becomes a file with the name of its key.'),
  })
  .describe(
    'ConfigMap that contains the program; module is then a path in it. The workers wait until it exists. Each restart reads the ConfigMap again, so give a changed program a ConfigMap with a new name.',
  );

/** `spec.training.program` of a TrainingJob. */
export const program = z
  .object({
    builtin: z.enum(['mnist', 'alexnet', 'vgg16', 'resnet50']).optional().describe('A program that comes with Hayate.'),
    module: z
      .string()
      .min(1)
      .max(4096)
      .optional()
      .describe(
        "Path of the program's module, in the worker's image or in configMap. Its default export is defineTraining(…).",
      ),
    configMap: configMap.optional(),
  })
  .refine((p) => (p.builtin !== undefined) !== (p.module !== undefined), { message: oneProgram.message })
  .refine((p) => p.configMap === undefined || p.module?.startsWith('/') !== true, {
    message: moduleInside.message,
    path: ['module'],
  })
  .refine((p) => p.configMap === undefined || p.builtin === undefined, {
    message: moduleOfConfigMap.message,
    path: ['configMap'],
  })
  .meta(cel(oneProgram, moduleInside, moduleOfConfigMap))
  .describe('The training program: either builtin or module.');

export type ProgramSpec = z.output<typeof program>;

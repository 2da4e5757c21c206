import { dirname, isAbsolute, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { labelProblems, podSpecProblems, unknownPodFields } from '@hayate/crds/pod-template.ts';
import { codeFieldOf } from '@hayate/crds/program.ts';
import { normalized } from '@hayate/crds/schema/nulls.ts';
import { validateTrainingJob } from '@hayate/crds/schema/validate.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { sourceKey, sourcesOf } from '@hayate/local/kubelet/inputs/configuration.ts';
import type { Container } from '@hayate/operator/kube/core.ts';
import type { KubeObject } from '@hayate/operator/kube/object.ts';
import { checkpointClaimProblem } from '@hayate/operator/trainingjob/desired/checkpoint-volume.ts';
import { CommandError } from './command-error.ts';
import { isSetBy, type Override, pathProblem, withOverride } from './overrides.ts';
import { parseYaml } from './yaml.ts';

/** An error in a manifest file. `line` and `column` are 1-based. */
export interface ManifestProblem {
  file: string;
  line?: number;
  column?: number;
  field?: string;
  message: string;
}

/**
 * A job from a manifest, without null fields, and before defaults are applied. `name` is metadata.name, or generateName
 * followed by `…`.
 */
export interface Manifest {
  file: string;
  namespace: string;
  name: string;
  object: TrainingJob;
  /** The program's `module` or `architecture` path as written, if it is relative. `object` has the absolute path. */
  relativeModule?: string;
  /** Names of the built-in program's parameters whose values were relative paths in the manifest. */
  localPaths?: readonly string[];
}

export interface ManifestFile {
  path: string;
  text: string;
}

/** A ConfigMap or Secret that provides environment variables to jobs. */
export interface Configuration extends KubeObject {
  kind: 'ConfigMap' | 'Secret';
  data?: Record<string, string>;
  /** Only for a Secret: plain-text values, in addition to the base64-encoded values in `data`. */
  stringData?: Record<string, string>;
}

export interface Manifests {
  jobs: Manifest[];
  configuration: Configuration[];
}

/** Reads all objects from YAML or JSON files and applies `overrides` to each job. Collects all problems it finds. */
export function readManifests(
  files: readonly ManifestFile[],
  exists: (path: string) => boolean,
  overrides: readonly Override[] = [],
): Manifests & { problems: ManifestProblem[] } {
  const jobs: Manifest[] = [];
  const configuration: Configuration[] = [];
  const problems: ManifestProblem[] = [];
  for (const { path, text } of files) {
    if (/\.[cm]?[jt]s$/.test(path)) {
      const message = `is a program; pass the ${resource.kind} manifest that references it in spec.training.program.module`;
      problems.push({ file: path, message });
      continue;
    }
    const before = jobs.length + configuration.length + problems.length;
    for (const document of parseYaml(text)) {
      if (!document.ok) {
        problems.push(...document.problems.map((problem) => ({ file: path, ...problem })));
        continue;
      }
      if (document.value === null) continue;
      const isJob = (document.value as { kind?: unknown }).kind === resource.kind;
      let value: unknown = document.value;
      for (const override of isJob ? overrides : []) {
        const message = pathProblem(value, override);
        if (message === undefined) value = withOverride(value, override);
        else problems.push({ file: '--set', message });
      }
      const read = readObject(path, value, exists);
      const errors = 'problems' in read ? read.problems : duplicateProblems(read, jobs);
      const locate = (field: string) =>
        isJob && overrides.some((each) => isSetBy(each, field, document.value))
          ? { file: '--set' }
          : { file: path, ...document.positionOf(field) };
      problems.push(...errors.map((problem) => ({ ...problem, ...locate(problem.field) })));
      if (errors.length > 0 || 'problems' in read) continue;
      if ('file' in read) jobs.push(read);
      else configuration.push(read);
    }
    if (jobs.length + configuration.length + problems.length === before) problems.push(withoutJob(path));
  }
  const [first] = files;
  if (jobs.length + problems.length === 0 && first !== undefined) problems.push(withoutJob(first.path));
  return { jobs, configuration, problems };
}

type FieldProblem = Pick<ManifestProblem, 'message'> & { field: string };

const withoutJob = (file: string): ManifestProblem => ({ file, message: `contains no ${resource.kind}` });

/** Reports a duplicate job name within a namespace. */
function duplicateProblems(read: Manifest | Configuration, jobs: readonly Manifest[]): FieldProblem[] {
  if (!('file' in read) || read.name.endsWith(generated)) return [];
  const duplicate = jobs.find((job) => job.name === read.name && job.namespace === read.namespace);
  if (duplicate === undefined) return [];
  const message = `the name "${read.name}" is already used in ${duplicate.file}; give one of the jobs another name`;
  return [{ field: 'metadata.name', message }];
}

function readObject(
  file: string,
  raw: unknown,
  exists: (path: string) => boolean,
): Manifest | Configuration | { problems: FieldProblem[] } {
  const kind = (raw as { kind?: unknown }).kind;
  if (kind === 'ConfigMap' || kind === 'Secret') return readConfiguration(normalized(raw) as Configuration);
  if (typeof kind === 'string' && kind !== resource.kind) {
    const message = `is ${kind}, but only ${resource.kind}, ConfigMap and Secret can be used here; apply it with kubectl to a cluster of hayate up`;
    return { problems: [{ field: 'kind', message }] };
  }
  const builtin = (raw as Partial<TrainingJob>).spec?.training?.program?.builtin;
  if (/^(grpo|ppo|rloo|gspo|rl)$/i.test(String(builtin))) {
    const message = `reinforcement learning, such as ${builtin}, is out of scope; use dpo on preferences, or causal-lm`;
    return { problems: [{ field: 'spec.training.program.builtin', message }] };
  }
  const checked = checkJob(raw);
  if ('problems' in checked) return checked;
  const { object, name } = checked;
  const { program } = object.spec.training;
  const code = codeFieldOf(program);
  if (/^\w+:\/\//.test(program[code] ?? '')) {
    const message = `${program[code]} is a URL; download the program and give the path of its file`;
    return { problems: [{ field: `spec.training.program.${code}`, message }] };
  }
  const relative = program.configMap === undefined && !isAbsolute(program[code] ?? '/') ? program[code] : undefined;
  if (relative !== undefined) {
    program[code] = resolve(dirname(file), relative);
    if (!exists(program[code])) {
      const message = `${program[code]} does not exist; relative paths are resolved against the manifest`;
      return { problems: [{ field: `spec.training.program.${code}`, message }] };
    }
  }
  const localPaths = resolveParameters(object.spec.training, dirname(file));
  const read = {
    ...(localPaths.length > 0 && { localPaths }),
    file,
    namespace: object.metadata.namespace ?? 'default',
    name,
    object,
  };
  return relative === undefined ? read : { ...read, relativeModule: relative };
}

/** Resolves a built-in program's relative paths against `directory`. Returns the names of the changed parameters. */
function resolveParameters(
  { program, parameters = {} }: Partial<TrainingJob['spec']['training']>,
  directory: string,
): string[] {
  if (program?.builtin === undefined) return [];
  const relative = new Set<string>();
  // A dataset parameter can be a path, an object with a `path`, or a list of paths and objects.
  const resolved = (key: string, value: unknown): unknown => {
    if (Array.isArray(value))
      return /^(data|validationData)$/.test(key) ? value.map((each) => resolved(key, each)) : value;
    if (typeof value === 'object' && value !== null && 'path' in value)
      return { ...value, path: resolved(key, value.path) };
    if (typeof value !== 'string' || !/^\.\.?\//.test(value)) return value;
    relative.add(key);
    return resolve(directory, value);
  };
  for (const [key, value] of Object.entries(parameters)) parameters[key] = resolved(key, value);
  return [...relative];
}

/** Displayed in place of the random suffix that the API server appends to metadata.generateName. */
const generated = '…';
/** Stands in for generateName's random 5-character suffix, so that the length of the full name can be validated. */
const suffixPlaceholder = 'xxxxx';

/** Finds errors that the API server would report for the job or for its future pods, and an unusable claim. */
function checkJob(raw: unknown): { object: TrainingJob; name: string } | { problems: FieldProblem[] } {
  const object = normalized(raw) as TrainingJob & { metadata: { generateName?: string } };
  const { name, generateName } = object.metadata ?? {};
  const isGenerated = typeof generateName === 'string' && generateName !== '' && (name ?? '') === '';
  const named = isGenerated
    ? { ...(raw as object), metadata: { ...object.metadata, name: generateName + suffixPlaceholder } }
    : raw;
  const checked = validateTrainingJob(named);
  const template = object.spec?.workers?.template;
  const claimProblem = checked.ok ? checkpointClaimProblem(checked.job.spec) : undefined;
  const problems = [
    ...(checked.ok ? [] : checked.problems.map((problem) => (isGenerated ? asGenerateNameProblem(problem) : problem))),
    ...(claimProblem === undefined ? [] : [{ field: 'spec.workers.template.spec.volumes', message: claimProblem }]),
    ...namespaceProblems(object.metadata?.namespace),
    ...labelProblems(object.metadata, 'metadata'),
    ...[
      ...unknownPodFields(template?.spec),
      ...labelProblems(template?.metadata, 'metadata'),
      ...podSpecProblems(template?.spec, object.spec?.workers?.resourceName),
    ].map(({ field, message }) => ({ field: `spec.workers.template.${field}`, message })),
  ];
  return problems.length > 0 ? { problems } : { object, name: isGenerated ? generateName + generated : name };
}

/** Checks that `namespace` is a valid name, because `hayate run` creates the job's namespace. */
function namespaceProblems(namespace: unknown): FieldProblem[] {
  if (typeof namespace !== 'string' || /^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$/.test(namespace)) return [];
  const message = `is ${JSON.stringify(namespace)}; a namespace has at most 63 lower case letters, digits and dashes`;
  return [{ field: 'metadata.namespace', message }];
}

function asGenerateNameProblem({ field, message }: FieldProblem): FieldProblem {
  if (field !== 'metadata.name') return { field, message };
  const description = 'metadata.generateName with its 5-character suffix';
  return { field: 'metadata.generateName', message: message.replace(field, description) };
}

function readConfiguration(raw: Configuration): Configuration | { problems: FieldProblem[] } {
  const { metadata, data, stringData } = raw;
  const problems = Object.entries({ data, stringData }).flatMap(([field, values]) =>
    Object.entries(values ?? {}).flatMap(([key, value]) =>
      typeof value === 'string'
        ? []
        : [
            {
              field: `${field}.${key}`,
              message: `is ${JSON.stringify(value)}; it must be a string: put quotes around it`,
            },
          ],
    ),
  );
  if (typeof metadata?.name !== 'string') problems.push({ field: 'metadata.name', message: 'is missing' });
  return problems.length > 0 ? { problems } : raw;
}

export function missingConfiguration(job: Manifest, configuration: readonly Configuration[]): string[] {
  const known = new Set(
    configuration
      .filter(({ metadata }) => (metadata.namespace ?? 'default') === job.namespace)
      .map(({ kind, metadata }) => sourceKey({ kind, name: metadata.name })),
  );
  const worker = (job.object.spec.workers.template?.spec?.containers?.[0] ?? {}) as Partial<Container>;
  const { configMap } = job.object.spec.training.program;
  const program =
    configMap === undefined ? [] : [{ kind: 'ConfigMap' as const, name: configMap.name, optional: false }];
  const missing = [...sourcesOf(worker), ...program].filter(
    (source) => !source.optional && !known.has(sourceKey(source)),
  );
  return [...new Set(missing.map(({ kind, name }) => `${kind} ${name}`))];
}

/** @throws CommandError if a required ConfigMap or Secret is in none of the files, since workers would never start */
export function requireConfiguration(jobs: readonly Manifest[], configuration: readonly Configuration[]): void {
  const advice = 'add it to this file or pass its file too, since each run starts with an empty cluster';
  const problems = jobs.flatMap((job) => {
    const missing = missingConfiguration(job, configuration).join(' and ');
    return missing === '' ? [] : [`${job.file}: ${job.name} needs ${missing}; ${advice}`];
  });
  if (problems.length > 0) throw new CommandError('BadInput', problems.join('\n'));
}

/** Formats a problem, for example `job.yaml:12: spec.workers.replicas is 0; it must be …`. */
export function problemLine({ file, line, column, field = '', message }: ManifestProblem): string {
  const location = [file, line, column].filter((part) => part !== undefined).join(':');
  const advisesQuotes = /in quotes|string of JSON/.test(message);
  const note = file === '--set' && advisesQuotes ? " (a shell removes quotes unless you escape them, as in \\')" : '';
  if (field === '' || message.startsWith(field)) return `${location}: ${message}${note}`;
  return `${location}: ${field}: ${message}${note}`;
}

/** The manifest that `hayate start` trains. */
export const exampleManifest = fileURLToPath(new URL('../examples/mnist.yaml', import.meta.url));

import { dirname, isAbsolute, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { labelProblems, podSpecProblems, unknownFields } from '@hayate/crds/pod-template.ts';
import { validateTrainingJob } from '@hayate/crds/schema/validate.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { sourceKey, sourcesOf } from '@hayate/local/kubelet/inputs/configuration.ts';
import type { Container } from '@hayate/operator/kube/core.ts';
import type { KubeObject } from '@hayate/operator/kube/object.ts';
import { CommandProblem } from './problem.ts';
import { parseYaml } from './yaml.ts';

/** One thing that is wrong with a file; `line` and `column` count from 1. */
export interface ManifestProblem {
  file: string;
  line?: number;
  column?: number;
  field?: string;
  message: string;
}

/** A job as written, without defaults. `name` is for messages: metadata.name, or generateName followed by `…`. */
export interface Manifest {
  file: string;
  namespace: string;
  name: string;
  object: TrainingJob;
  /** The program's path as written in the manifest, if it is relative. `object` has the absolute path. */
  relativeModule?: string;
}

export interface ManifestFile {
  path: string;
  text: string;
}

/** A ConfigMap or Secret that jobs take environment variables from. */
export interface Configuration extends KubeObject {
  kind: 'ConfigMap' | 'Secret';
  data?: Record<string, string>;
  /** Plain text; only in a Secret, whose `data` is in base64. */
  stringData?: Record<string, string>;
}

/** Everything that the files hold: jobs, and the ConfigMaps and Secrets for them. */
export interface Manifests {
  jobs: Manifest[];
  configuration: Configuration[];
}

/** Reads all objects of YAML or JSON files, and collects every problem of every file. */
export function readManifests(
  files: readonly ManifestFile[],
  exists: (path: string) => boolean,
): Manifests & { problems: ManifestProblem[] } {
  const jobs: Manifest[] = [];
  const configuration: Configuration[] = [];
  const problems: ManifestProblem[] = [];
  for (const { path, text } of files) {
    if (/\.[cm]?[jt]s$/.test(path)) {
      const message = `is a program; give the ${resource.kind} in YAML that names it in spec.training.program.module`;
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
      const read = readObject(path, document.value, exists);
      const wrong = 'problems' in read ? read.problems : twinProblems(read, jobs);
      problems.push(...wrong.map((problem) => ({ file: path, ...problem, ...document.positionOf(problem.field) })));
      if (wrong.length > 0 || 'problems' in read) continue;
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

const withoutJob = (file: string): ManifestProblem => ({ file, message: `holds no ${resource.kind}` });

/** A problem if two jobs of one namespace have the same name. */
function twinProblems(read: Manifest | Configuration, jobs: readonly Manifest[]): FieldProblem[] {
  if (!('file' in read) || read.name.endsWith(generated)) return [];
  const twin = jobs.find((job) => job.name === read.name && job.namespace === read.namespace);
  if (twin === undefined) return [];
  const message = `the name "${read.name}" is already used in ${twin.file}; give one of the jobs another name`;
  return [{ field: 'metadata.name', message }];
}

function readObject(
  file: string,
  raw: unknown,
  exists: (path: string) => boolean,
): Manifest | Configuration | { problems: FieldProblem[] } {
  const kind = (raw as { kind?: unknown }).kind;
  if (kind === 'ConfigMap' || kind === 'Secret') return readConfiguration(raw as Configuration);
  if (typeof kind === 'string' && kind !== resource.kind) {
    const message = `is ${kind}, but only ${resource.kind}, ConfigMap and Secret can be used here; apply it with kubectl to a cluster of hayate up`;
    return { problems: [{ field: 'kind', message }] };
  }
  const checked = checkJob(raw);
  if ('problems' in checked) return checked;
  const { object, name } = checked;
  const { program } = object.spec.training;
  if (/^\w+:\/\//.test(program.module ?? '')) {
    const message = `${program.module} is an address; download the program and give the path of its file`;
    return { problems: [{ field: 'spec.training.program.module', message }] };
  }
  const relative = program.configMap === undefined && !isAbsolute(program.module ?? '/') ? program.module : undefined;
  if (relative !== undefined) {
    program.module = resolve(dirname(file), relative);
    if (!exists(program.module)) {
      const message = `${program.module} does not exist; a relative path counts from the manifest`;
      return { problems: [{ field: 'spec.training.program.module', message }] };
    }
  }
  const read = { file, namespace: object.metadata.namespace ?? 'default', name, object };
  return relative === undefined ? read : { ...read, relativeModule: relative };
}

/** Ends the shown name of a job with metadata.generateName, in place of the letters that the API server adds. */
const generated = '…';
/** As many letters as the API server adds, to check the length of the whole name. */
const addedLetters = 'xxxxx';

/** Finds what an API server would refuse: in the job, and in the pods that the operator will create for it. */
function checkJob(raw: unknown): { object: TrainingJob; name: string } | { problems: FieldProblem[] } {
  const object = structuredClone(raw) as TrainingJob & { metadata: { generateName?: string } };
  const { name, generateName } = object.metadata ?? {};
  const isGenerated = typeof generateName === 'string' && generateName !== '' && (name ?? '') === '';
  const named = isGenerated ? { ...object, metadata: { ...object.metadata, name: generateName + addedLetters } } : raw;
  const checked = validateTrainingJob(named);
  const template = object.spec?.workers?.template;
  const problems = [
    ...(checked.ok ? [] : checked.problems.map((problem) => (isGenerated ? ofGeneratedName(problem) : problem))),
    ...namespaceProblems(object.metadata?.namespace),
    ...labelProblems(object.metadata, 'metadata'),
    ...[
      ...unknownFields(template),
      ...labelProblems(template?.metadata, 'metadata'),
      ...podSpecProblems(template?.spec, object.spec?.workers?.resourceName),
    ].map(({ field, message }) => ({ field: `spec.workers.template.${field}`, message })),
  ];
  return problems.length > 0 ? { problems } : { object, name: isGenerated ? generateName + generated : name };
}

/** `hayate run` creates the job's namespace, so its name must be one that an API server accepts. */
function namespaceProblems(namespace: unknown): FieldProblem[] {
  if (typeof namespace !== 'string' || /^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$/.test(namespace)) return [];
  const message = `is ${JSON.stringify(namespace)}; a namespace has at most 63 lower case letters, digits and dashes`;
  return [{ field: 'metadata.namespace', message }];
}

function ofGeneratedName({ field, message }: FieldProblem): FieldProblem {
  if (field !== 'metadata.name') return { field, message };
  const meant = 'metadata.generateName with the five letters that are added';
  return { field: 'metadata.generateName', message: message.replace(field, meant) };
}

function readConfiguration(raw: Configuration): Configuration | { problems: FieldProblem[] } {
  const { metadata, data, stringData } = raw;
  const problems = Object.entries({ data, stringData }).flatMap(([field, values]) =>
    Object.entries(values ?? {}).flatMap(([key, value]) =>
      typeof value === 'string'
        ? []
        : [{ field: `${field}.${key}`, message: `is ${JSON.stringify(value)}; it must be text: put quotes around it` }],
    ),
  );
  if (typeof metadata?.name !== 'string') problems.push({ field: 'metadata.name', message: 'is missing' });
  return problems.length > 0 ? { problems } : raw;
}

/** Names the ConfigMaps and Secrets that a job needs and `configuration` lacks. */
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

/** Throws a CommandProblem if a job needs a ConfigMap or Secret that is in none of the files: its workers would never start. */
export function refuseMissingConfiguration(jobs: readonly Manifest[], configuration: readonly Configuration[]): void {
  const advice = 'add it to this file or name its file too, since the cluster of a run is new';
  const problems = jobs.flatMap((job) => {
    const missing = missingConfiguration(job, configuration).join(' and ');
    return missing === '' ? [] : [`${job.file}: ${job.name} needs ${missing}; ${advice}`];
  });
  if (problems.length > 0) throw new CommandProblem('BadInput', problems.join('\n'));
}

/** `job.yaml:12: spec.workers.replicas is 0; it must be …`: where, which field, what is wrong. */
export function problemLine({ file, line, column, field = '', message }: ManifestProblem): string {
  const place = [file, line, column].filter((part) => part !== undefined).join(':');
  if (field === '' || message.startsWith(field)) return `${place}: ${message}`;
  return `${place}: ${field}: ${message}`;
}

/** The manifest that `hayate start` trains. */
export const exampleManifest = fileURLToPath(new URL('../../crds/examples/mnist.yaml', import.meta.url));

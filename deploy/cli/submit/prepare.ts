import path from 'node:path';
import { codeFieldOf, type ProgramSpec } from '@hayate/crds/program.ts';
import { apiVersion, resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { version } from '@hayate/crds/version.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import type { KubeObject } from '@hayate/operator/kube/object.ts';
import type { ProgramFile } from '@hayate/worker/program/program-files.ts';
import type { Manifest } from '../manifest.ts';
import { type Packed, pack } from './pack.ts';

export interface ProgramMap extends KubeObject {
  data: Record<string, string>;
  immutable: true;
}

export interface Submission {
  job: TrainingJob;
  /** The ConfigMap with the program's code. Undefined if the program is in the workers' image. */
  program: ProgramMap | undefined;
  notices: string[];
}

export type Prepared = { ok: true; submission: Submission } | { ok: false; problems: string[] };

/**
 * Decides how a job's program reaches its pods. A program with a relative path is packed into a ConfigMap. If the
 * program imports other npm packages, the manifest must specify an image that contains those packages.
 * @param files the program's local files, entry module first; empty if the module is missing or not a relative path
 * @param defaults `namespace` is used if the manifest has none; `suffix` is appended to a generateName
 */
export function prepare(
  manifest: Manifest,
  files: readonly ProgramFile[],
  defaults: { namespace: string; suffix: string },
): Prepared {
  const { object, relativeModule: module, localPaths } = manifest;
  if (localPaths !== undefined) {
    const advice = 'hayate submit uploads only code; give an absolute path on a volume, or a URL';
    return {
      ok: false,
      problems: localPaths.map((key) => `training.parameters.${key} is a local path, but ${advice}`),
    };
  }
  const job = named(object, defaults);
  if (module === undefined) return { ok: true, submission: { job, program: undefined, notices: [] } };
  const image = object.spec.workers.template?.spec?.containers?.[0]?.image;
  const fromImage = (why: string): Prepared => {
    const notices = [`${manifest.name}: ${module} ${why}, so the workers load it from their image ${image}`];
    return { ok: true, submission: { job: withCode(job, module), program: undefined, notices } };
  };
  const [entry, ...others] = files;
  if (entry === undefined) {
    if (image !== undefined) return fromImage('is not on this machine');
    return { ok: false, problems: [`${module} does not exist; relative paths are resolved against the manifest`] };
  }
  const packing = pack([entry, ...others]);
  if (packing.ok) return { ok: true, submission: submissionOf(manifest.name, job, packing.packed) };
  if ('problems' in packing) return { ok: false, problems: packing.problems };
  const packages = packing.packages.join(', ');
  return image === undefined
    ? { ok: false, problems: [imageAdvice(module, packages)] }
    : fromImage(`imports ${packages}`);
}

/** Builds the ConfigMap. Its name contains the program's digest, so a restarted job always gets the same program. */
function submissionOf(shownName: string, job: TrainingJob, packed: Packed): Submission {
  const { digest, data, module, items, omitted } = packed;
  const { namespace, name: jobName } = job.metadata;
  const name = `${jobName}-${digest}`;
  const program: ProgramMap = {
    apiVersion: 'v1',
    kind: 'ConfigMap',
    metadata: { name, namespace, labels: { [labels.job]: jobName } },
    data,
    immutable: true,
  };
  const configMap = { name, ...(items === undefined ? {} : { items }) };
  const files = omitted.join(', ');
  const notices =
    omitted.length === 0
      ? []
      : [
          `${shownName}: ${files} ${omitted.length === 1 ? 'is' : 'are'} not uploaded, since only code is; put data on a volume or into an image`,
        ];
  return { job: withCode(job, module, configMap), program, notices };
}

/** Resolves `generateName` on the client, because the job's name is needed to name the program's ConfigMap. */
function named(job: TrainingJob, { namespace, suffix }: { namespace: string; suffix: string }): TrainingJob {
  const { generateName = '', ...metadata } = job.metadata as TrainingJob['metadata'] & { generateName?: string };
  const name = metadata.name || `${generateName}${suffix}`;
  return { ...job, metadata: { ...metadata, name, namespace: metadata.namespace ?? namespace } };
}

function withCode(job: TrainingJob, file: string, configMap?: ProgramSpec['configMap']): TrainingJob {
  const { program: given } = job.spec.training;
  const program = { ...given, [codeFieldOf(given)]: file, ...(configMap && { configMap }) };
  return { ...job, spec: { ...job.spec, training: { ...job.spec.training, program } } };
}

/** Makes the job the owner of the ConfigMap, so that Kubernetes deletes the ConfigMap together with the job. */
export function ownedBy(program: ProgramMap, { metadata: { name, uid } }: TrainingJob): ProgramMap {
  const ownerReferences = [{ apiVersion, kind: resource.kind, name, uid }];
  return { ...program, metadata: { ...program.metadata, ownerReferences } };
}

function imageAdvice(module: string, packages: string): string {
  const directory = path.dirname(module);
  return `${module} imports ${packages}, which the workers' image does not have. Build a custom image with this Dockerfile next to ${directory === '.' ? 'it' : 'the manifest'}:

  FROM YOUR-REGISTRY/hayate-worker:${version}
  WORKDIR /program
  COPY . .

Build and push it, and set it in the manifest:

  spec: {workers: {template: {spec: {containers: [{name: worker, image: YOUR-REGISTRY/YOUR-IMAGE}]}}}}`;
}

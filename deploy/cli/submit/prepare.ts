import path from 'node:path';
import { apiVersion, resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { version } from '@hayate/crds/version.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import type { KubeObject } from '@hayate/operator/kube/object.ts';
import type { OwnFile } from '@hayate/worker/program/own-files.ts';
import type { Manifest } from '../manifest.ts';
import { type Packed, pack } from './pack.ts';

/** A ConfigMap that holds the program of a job. */
export interface ProgramMap extends KubeObject {
  data: Record<string, string>;
  immutable: true;
}

/** One job, ready to be applied to a cluster. */
export interface Submission {
  job: TrainingJob;
  /** Created before the job and deleted with it; undefined if the program is in the workers' image. */
  program: ProgramMap | undefined;
  /** Sentences to show to the user. */
  notices: string[];
}

export type Prepared = { ok: true; submission: Submission } | { ok: false; problems: string[] };

/**
 * Decides how a job's program reaches its pods. One that the manifest names by a relative path is packed into a ConfigMap.
 * If it needs packages that only an image can hold, the manifest has to name that image.
 * @param files of the program on this machine, its module first; none if it is not here or not the manifest's own
 * @param defaults `namespace` for a job whose manifest names none; `letters` end the name of one that has a generateName
 */
export function prepare(
  manifest: Manifest,
  files: readonly OwnFile[],
  defaults: { namespace: string; letters: string },
): Prepared {
  const { object, relativeModule: module } = manifest;
  const job = named(object, defaults);
  if (module === undefined) return { ok: true, submission: { job, program: undefined, notices: [] } };
  const image = object.spec.workers.template?.spec?.containers?.[0]?.image;
  const fromImage = (why: string): Prepared => {
    const notices = [`${manifest.name}: ${module} ${why}, so the workers take it from their image ${image}`];
    return { ok: true, submission: { job: withProgram(job, { module }), program: undefined, notices } };
  };
  const [entry, ...others] = files;
  if (entry === undefined) {
    if (image !== undefined) return fromImage('is not on this machine');
    return { ok: false, problems: [`${module} does not exist; a relative path counts from the manifest`] };
  }
  const packing = pack([entry, ...others]);
  if (packing.ok) return { ok: true, submission: submissionOf(manifest.name, job, packing.packed) };
  if ('problems' in packing) return { ok: false, problems: packing.problems };
  const packages = packing.packages.join(', ');
  return image === undefined
    ? { ok: false, problems: [imageAdvice(module, packages)] }
    : fromImage(`imports ${packages}`);
}

/** The ConfigMap's name contains the program's digest, so a running job never gets a different program after a restart. */
function submissionOf(shownName: string, job: TrainingJob, packed: Packed): Submission {
  const { digest, data, module, items, leftOut } = packed;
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
  const files = leftOut.join(', ');
  const notices =
    leftOut.length === 0
      ? []
      : [
          `${shownName}: ${files} ${leftOut.length === 1 ? 'is' : 'are'} not sent, since only code is; put data on a volume or into an image`,
        ];
  return { job: withProgram(job, { module, configMap }), program, notices };
}

/** Completes a generateName here, not on the server: each job needs a ConfigMap of its own, whose name contains that of the job. */
function named(job: TrainingJob, { namespace, letters }: { namespace: string; letters: string }): TrainingJob {
  const { generateName = '', ...metadata } = job.metadata as TrainingJob['metadata'] & { generateName?: string };
  const name = metadata.name || `${generateName}${letters}`;
  return { ...job, metadata: { ...metadata, name, namespace: metadata.namespace ?? namespace } };
}

function withProgram(job: TrainingJob, program: TrainingJob['spec']['training']['program']): TrainingJob {
  return { ...job, spec: { ...job.spec, training: { ...job.spec.training, program } } };
}

/** The ConfigMap with the job as its owner, so that the cluster deletes both together. */
export function ownedBy(program: ProgramMap, { metadata: { name, uid } }: TrainingJob): ProgramMap {
  const ownerReferences = [{ apiVersion, kind: resource.kind, name, uid }];
  return { ...program, metadata: { ...program.metadata, ownerReferences } };
}

function imageAdvice(module: string, packages: string): string {
  const folder = path.dirname(module);
  return `${module} imports ${packages}, which the workers' image does not have. Give the program an image of its own, from a Dockerfile beside ${folder === '.' ? 'it' : 'the manifest'}:

  FROM YOUR-REGISTRY/hayate-worker:${version}
  WORKDIR /program
  COPY . .

Build and push it, and name it in the manifest:

  spec: {workers: {template: {spec: {containers: [{name: worker, image: YOUR-REGISTRY/YOUR-IMAGE}]}}}}`;
}

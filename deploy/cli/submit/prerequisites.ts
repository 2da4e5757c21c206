/** Checks a job's Secrets, ConfigMaps and S3 bucket up front, so that a job does not wait in a queue only to fail. */
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { type ConfigurationSource, decodeData, readConfiguration } from '@hayate/local/kubelet/inputs/configuration.ts';
import { containerVariables } from '@hayate/local/kubelet/inputs/environment.ts';
import type { Pod } from '@hayate/local/kubelet/pod.ts';
import { readSource } from '@hayate/local/kubelet/pod-api.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import { checkBucket } from '@hayate/worker/inspect/bucket.ts';
import type { Configuration } from '../manifest.ts';

type Reader = Pick<KubeClient, 'get'>;

export interface Findings {
  problems: string[];
  /** What could not be checked from this machine. */
  notices: string[];
}

/** @param given the ConfigMaps and Secrets that are about to be applied with the jobs */
export async function checkPrerequisites(
  jobs: readonly TrainingJob[],
  given: readonly Configuration[],
  client: Reader,
): Promise<Findings> {
  const findings = await Promise.all(jobs.map((job) => checkJob(job, given, client)));
  const linesOf = (kind: keyof Findings) =>
    findings.flatMap((found, at) => (found[kind] ?? []).map((line) => `${jobs[at]!.metadata.name}: ${line}`));
  return { problems: linesOf('problems'), notices: linesOf('notices') };
}

async function checkJob(job: TrainingJob, given: readonly Configuration[], client: Reader): Promise<Partial<Findings>> {
  const { namespace } = job.metadata;
  const { template } = job.spec.workers;
  const containers = (template?.spec?.containers ?? [{ name: 'worker' }]) as Pod['spec']['containers'];
  const worker = containers[0]!;
  const read = async (source: ConfigurationSource) => {
    const own = given.find(
      ({ kind, metadata }) => kind === source.kind && metadata.name === source.name && metadata.namespace === namespace,
    );
    return own ? { ...decodeData(own.kind, own.data), ...own.stringData } : await readSource(client, namespace, source);
  };
  let found: Awaited<ReturnType<typeof readConfiguration>>;
  try {
    found = await readConfiguration(worker, read);
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    return { notices: [`its Secrets and its storage were not checked: ${error.serverMessage}`] };
  }
  if (!found.ok)
    return { problems: [`${found.message} in namespace ${namespace}; create it there, or pass its file too`] };

  const directory = job.spec.checkpoint?.directory ?? '';
  const pod = { metadata: { ...template?.metadata, ...job.metadata }, spec: { containers } } as Pod;
  const facts = { nodeName: '', capacity: {}, configuration: found.configuration };
  const bucket = await checkBucket(directory, containerVariables(pod, worker, facts, {}));
  switch (bucket.outcome) {
    case 'usable':
      return {};
    case 'unusable':
      return { problems: [`the workers cannot use ${directory}: ${bucket.reason}`] };
    case 'unchecked':
      return { notices: [`${directory} was not checked: ${bucket.reason}`] };
  }
}

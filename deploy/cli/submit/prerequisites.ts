/** Checks a job's Secrets, ConfigMaps and bucket. The workers would find them missing only after the job's wait. */
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import {
  type ConfigurationSource,
  configurationResource,
  decodeData,
  readConfiguration,
} from '@hayate/local/kubelet/inputs/configuration.ts';
import { containerVariables } from '@hayate/local/kubelet/inputs/environment.ts';
import type { Pod } from '@hayate/local/kubelet/pod.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { ApiError, isNotFound } from '@hayate/operator/kube/errors.ts';
import type { KubeObject } from '@hayate/operator/kube/object.ts';
import { isS3 } from '@hayate/worker/io/storage/location.ts';
import { S3Storage } from '@hayate/worker/io/storage/s3.ts';
import type { Configuration } from '../manifest.ts';

type Variables = Readonly<Record<string, string>>;

export interface Probes {
  /** Resolves with undefined if the object does not exist. */
  read(source: ConfigurationSource, namespace: string): Promise<Variables | undefined>;
  /** Lists a directory in S3 with the `AWS_*` variables of a worker. */
  list(directory: string, variables: Variables): Promise<unknown>;
}

export interface Findings {
  /** Reasons why a job cannot start. */
  problems: string[];
  /** What could not be checked from this machine. */
  notices: string[];
}

const bucketTimeoutMs = 5000;
/** S3 gives these answers to every client. Others, such as AccessDenied, may depend on the client's network. */
const definiteAnswers = /^(NoSuchBucket|InvalidAccessKeyId|SignatureDoesNotMatch)\b/;

/** @param given the ConfigMaps and Secrets that are about to be applied with the jobs */
export async function checkPrerequisites(
  jobs: readonly TrainingJob[],
  given: readonly Configuration[],
  probes: Probes,
): Promise<Findings> {
  const findings = await Promise.all(jobs.map((job) => checkJob(job, given, probes)));
  const linesOf = (kind: keyof Findings) =>
    findings.flatMap((found, at) => (found[kind] ?? []).map((line) => `${jobs[at]!.metadata.name}: ${line}`));
  return { problems: linesOf('problems'), notices: linesOf('notices') };
}

async function checkJob(job: TrainingJob, given: readonly Configuration[], probes: Probes): Promise<Partial<Findings>> {
  const { namespace } = job.metadata;
  const { template } = job.spec.workers;
  const containers = (template?.spec?.containers ?? [{ name: 'worker' }]) as Pod['spec']['containers'];
  const worker = containers[0]!;
  const read = async (source: ConfigurationSource) => {
    const own = given.find(
      ({ kind, metadata }) => kind === source.kind && metadata.name === source.name && metadata.namespace === namespace,
    );
    return own ? { ...decodeData(own.kind, own.data), ...own.stringData } : await probes.read(source, namespace);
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

  const directory = job.spec.checkpoint?.directory;
  if (directory === undefined || !isS3(directory)) return {};
  const pod = { metadata: { ...template?.metadata, ...job.metadata }, spec: { containers } } as Pod;
  const facts = { nodeName: '', capacity: {}, configuration: found.configuration };
  return await checkBucket(directory, containerVariables(pod, worker, facts, {}), probes);
}

async function checkBucket(directory: string, variables: Variables, probes: Probes): Promise<Partial<Findings>> {
  const unchecked = (reason: string) => ({ notices: [`${directory} was not checked: ${reason}`] });
  const keyId = variables['AWS_ACCESS_KEY_ID'];
  if (!keyId) return unchecked("the manifest does not name the workers' credentials");
  // The cluster's job defaults may add an endpoint, unless the key is one of AWS.
  if (!endpointOf(variables) && !/^A[KS]IA/.test(keyId)) return unchecked('the manifest does not name its endpoint');
  try {
    await probes.list(directory, variables);
    return {};
  } catch (error) {
    const { message } = error as Error;
    if (!definiteAnswers.test(message)) return unchecked(`this machine cannot list it (${message})`);
    const advice = message.startsWith('NoSuchBucket')
      ? 'create the bucket, or correct checkpoint.directory'
      : "correct AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the workers' Secret";
    return { problems: [`the workers cannot use ${directory}: ${message}; ${advice}`] };
  }
}

const endpointOf = (variables: Variables) => variables['AWS_ENDPOINT_URL_S3'] || variables['AWS_ENDPOINT_URL'];

export function clusterProbes(client: Pick<KubeClient, 'get'>): Probes {
  return {
    async read({ kind, name }, namespace) {
      try {
        const object = await client.get<KubeObject & { data?: Variables }>(
          configurationResource(kind),
          namespace,
          name,
        );
        return decodeData(kind, object.data);
      } catch (error) {
        if (isNotFound(error)) return undefined;
        throw error;
      }
    },
    list(directory, variables) {
      const endpoint = endpointOf(variables);
      const sessionToken = variables['AWS_SESSION_TOKEN'];
      const credentials = {
        accessKeyId: variables['AWS_ACCESS_KEY_ID'] ?? '',
        secretAccessKey: variables['AWS_SECRET_ACCESS_KEY'] ?? '',
        ...(sessionToken && { sessionToken }),
      };
      // The AWS settings of this machine must not apply, because the workers do not have them.
      const config = {
        credentials,
        region: variables['AWS_REGION'] || variables['AWS_DEFAULT_REGION'] || 'us-east-1',
        ignoreConfiguredEndpointUrls: true,
        forcePathStyle: Boolean(endpoint),
        ...(endpoint && { endpoint }),
      };
      return new S3Storage({ timeoutMs: () => bucketTimeoutMs }, config).list(directory);
    },
  };
}

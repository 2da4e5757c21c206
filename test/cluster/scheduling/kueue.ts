import { type ChildProcess, spawn } from 'node:child_process';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { apply, kubectl, run } from '../kubernetes.ts';
import { files, until, untilReady } from './control-plane.ts';

export const apiVersion = 'kueue.x-k8s.io/v1beta2';
/** Kueue reads a certificate from this fixed path, so it gets a private /etc. */
const certDir = '/etc/kueue/metrics/certs';
const script = `mount -t tmpfs tmpfs /etc && mkdir -p ${certDir} &&
  cp pki/apiserver.crt ${certDir}/tls.crt && cp pki/apiserver.key ${certDir}/tls.key &&
  exec kueue --config=kueue.json >log/kueue.log 2>&1`;

const configuration = {
  apiVersion: `config.${apiVersion}`,
  kind: 'Configuration',
  webhook: { port: 9443, certDir },
  health: { healthProbeBindAddress: ':8081' },
  leaderElection: { leaderElect: false },
  internalCertManagement: { enable: false },
  integrations: { frameworks: ['pod'] },
  featureGates: { VisibilityOnDemand: false },
};

/** Installs Kueue's CRDs. */
export async function installKueue(): Promise<void> {
  const binary = (await run('sh', ['-c', 'command -v kueue'])).trim();
  await kubectl('apply', '--server-side', `--filename=${binary}-crds`);
  const discovered = () => kubectl('api-resources', '--api-group=kueue.x-k8s.io', '--output=name').catch(() => '');
  await until(
    'the CRDs',
    async () => (await discovered()).trim().split('\n').length === readdirSync(`${binary}-crds`).length,
  );
}

/** Removes the webhooks and the Workload API. The queues stay, because only Kueue removes their finalizers. */
export async function removeKueue(): Promise<void> {
  await kubectl('delete', 'mutatingwebhookconfiguration,validatingwebhookconfiguration', 'kueue');
  await kubectl('delete', 'crd', 'workloads.kueue.x-k8s.io');
}

/** Runs Kueue's manager as a local process, and registers its webhooks for pods and Workloads. */
export async function spawnKueue(): Promise<ChildProcess> {
  writeFileSync(path.join(files, 'kueue.json'), JSON.stringify(configuration));
  const kueue = spawn('unshare', ['--mount', 'sh', '-c', script], { cwd: files, stdio: 'inherit' });
  process.once('exit', () => kueue.kill());
  await untilReady('http://127.0.0.1:8081').catch((cause: unknown) => {
    throw new Error(readFileSync(path.join(files, 'log/kueue.log'), 'utf8').slice(-2000), { cause });
  });
  await apply(webhooks('Mutating', 'mutate', ['CREATE']), webhooks('Validating', 'validate', ['CREATE', 'UPDATE']));
  return kueue;
}

function webhooks(kind: string, verb: string, operations: string[]): object {
  const caBundle = readFileSync(path.join(files, 'pki/apiserver.crt'), 'base64');
  const webhook = (group: string, version: string, singular: string) => ({
    name: `${singular}s.kueue.x-k8s.io`,
    admissionReviewVersions: ['v1'],
    sideEffects: 'None',
    clientConfig: {
      url: `https://10.99.0.1:9443/${verb}-${group.replaceAll('.', '-')}-${version}-${singular}`,
      caBundle,
    },
    rules: [
      {
        apiGroups: [group],
        apiVersions: [version],
        resources: group ? ['workloads', 'workloads/status'] : ['pods'],
        operations,
      },
    ],
  });
  return {
    apiVersion: 'admissionregistration.k8s.io/v1',
    kind: `${kind}WebhookConfiguration`,
    metadata: { name: 'kueue' },
    webhooks: [webhook('', 'v1', 'pod'), webhook('kueue.x-k8s.io', 'v1beta2', 'workload')],
  };
}

/** Creates a LocalQueue in the default namespace with a quota of a resource, in which jobs preempt by priority. */
export function createQueue(name: string, quota: number, flavor: object, resource = 'nvidia.com/gpu'): Promise<void> {
  const flavors = [{ name, resources: [{ name: resource, nominalQuota: quota }] }];
  const resourceGroups = [{ coveredResources: [resource], flavors }];
  const preemption = { withinClusterQueue: 'LowerPriority' };
  return apply(
    { apiVersion, kind: 'ResourceFlavor', metadata: { name }, spec: flavor },
    {
      apiVersion,
      kind: 'ClusterQueue',
      metadata: { name },
      spec: { namespaceSelector: {}, resourceGroups, preemption },
    },
    { apiVersion, kind: 'LocalQueue', metadata: { name }, spec: { clusterQueue: name } },
  );
}

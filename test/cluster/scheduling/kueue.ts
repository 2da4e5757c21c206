import { type ChildProcess, spawn } from 'node:child_process';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { apply, kubectl, run } from '../kubernetes.ts';
import { files, until, untilReady } from './control-plane.ts';

const apiVersion = 'kueue.x-k8s.io/v1beta2';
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

/** Installs Kueue's CRDs and pod webhooks, and runs its manager as a local process. */
export async function spawnKueue(): Promise<ChildProcess> {
  const binary = (await run('sh', ['-c', 'command -v kueue'])).trim();
  await kubectl('create', `--filename=${binary}-crds`);
  const discovered = () => kubectl('api-resources', '--api-group=kueue.x-k8s.io', '--output=name').catch(() => '');
  await until(
    'the CRDs',
    async () => (await discovered()).trim().split('\n').length === readdirSync(`${binary}-crds`).length,
  );
  writeFileSync(path.join(files, 'kueue.json'), JSON.stringify(configuration));
  const kueue = spawn('unshare', ['--mount', 'sh', '-c', script], { cwd: files, stdio: 'inherit' });
  process.once('exit', () => kueue.kill());
  await untilReady('http://127.0.0.1:8081').catch((cause: unknown) => {
    throw new Error(readFileSync(path.join(files, 'log/kueue.log'), 'utf8').slice(-2000), { cause });
  });
  await apply(podWebhook('Mutating', 'mutate', ['CREATE']), podWebhook('Validating', 'validate', ['CREATE', 'UPDATE']));
  return kueue;
}

function podWebhook(kind: string, verb: string, operations: string[]): object {
  const caBundle = readFileSync(path.join(files, 'pki/apiserver.crt'), 'base64');
  const webhook = {
    name: 'pods.kueue.x-k8s.io',
    admissionReviewVersions: ['v1'],
    sideEffects: 'None',
    clientConfig: { url: `https://10.99.0.1:9443/${verb}--v1-pod`, caBundle },
    rules: [{ apiGroups: [''], apiVersions: ['v1'], resources: ['pods'], operations }],
  };
  return {
    apiVersion: 'admissionregistration.k8s.io/v1',
    kind: `${kind}WebhookConfiguration`,
    metadata: { name: 'kueue' },
    webhooks: [webhook],
  };
}

/** Creates a LocalQueue in the default namespace with a quota of `gpus`. */
export function createQueue(name: string, gpus: number): Promise<void> {
  const flavors = [{ name, resources: [{ name: 'nvidia.com/gpu', nominalQuota: gpus }] }];
  const resourceGroups = [{ coveredResources: ['nvidia.com/gpu'], flavors }];
  return apply(
    { apiVersion, kind: 'ResourceFlavor', metadata: { name } },
    { apiVersion, kind: 'ClusterQueue', metadata: { name }, spec: { namespaceSelector: {}, resourceGroups } },
    { apiVersion, kind: 'LocalQueue', metadata: { name }, spec: { clusterQueue: name } },
  );
}

import { trainingJobCrd } from '@hayate/crds/schema/crd.ts';
import { type EmbeddedApi, startEmbeddedApi } from '@hayate/local/api/server.ts';
import { describeKubernetesApi } from './kubernetes-api.ts';

describe('contract of a Kubernetes API', () => {
  let api: EmbeddedApi | undefined;
  before(async () => {
    api = await startEmbeddedApi({ crds: [trainingJobCrd()], now: () => new Date() });
  });
  after(() => api?.close());
  describeKubernetesApi('the embedded server', () => api?.url ?? '');

  // To test a real server, apply crds/trainingjob.yaml, run `kubectl proxy` and set KUBE_API_URL=http://127.0.0.1:8001.
  // The controller manager must be running (for garbage collection and namespace deletion), and the server must have
  // been up for longer than etcd's compaction interval (so that old versions have expired).
  const real = process.env['KUBE_API_URL'];
  if (real !== undefined) describeKubernetesApi('the server of KUBE_API_URL', () => real);
});

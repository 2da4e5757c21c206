import { statusPath } from '@hayate/crds/credentials.ts';
import { publishedPort } from '@hayate/crds/host-ports.ts';
import { parseOptional } from '@hayate/crds/optional-input.ts';
import { requestTelemetry } from '@hayate/crds/telemetry-request.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { portsOf } from '@hayate/crds/worker-ports.ts';
import { type WorkerReport, workerReport } from '@hayate/crds/worker-report.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { type Pod, podResource } from '@hayate/operator/kube/core.ts';

interface Address {
  host: string;
  port: number;
}

/** Returns a function that fetches a worker's report directly from its pod IP. Works only for local pods. */
export function directReports(
  client: KubeClient,
): (job: TrainingJob, pod: string) => Promise<WorkerReport | undefined> {
  const addresses = new Map<string, Address>();
  return async ({ metadata: { namespace }, spec, status }, pod) => {
    const key = `${namespace}/${pod}`;
    const address = addresses.get(key) ?? (await addressOf(client, namespace, pod, portsOf(spec).metrics));
    if (address === undefined) return undefined;
    addresses.set(key, address);
    return readStatus(address, status?.credentials?.statusToken);
  };
}

async function addressOf(
  client: KubeClient,
  namespace: string,
  name: string,
  containerPort: number,
): Promise<Address | undefined> {
  try {
    const pod = await client.get<Pod>(podResource, namespace, name);
    const host = pod.status?.podIP;
    const port = publishedPort(pod, containerPort);
    return pod.status?.phase === 'Running' && host !== undefined ? { host, port } : undefined;
  } catch {
    return undefined;
  }
}

/** Returns undefined if the worker does not respond, which is normal during startup and shutdown. */
async function readStatus(address: Address, token: string | undefined): Promise<WorkerReport | undefined> {
  const response = await requestTelemetry({ ...address, path: statusPath(token), timeoutMs: 2000 });
  return response && workerReport.safeParse(parseOptional(response.body)).data;
}

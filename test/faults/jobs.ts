import assert from 'node:assert/strict';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { statusPath } from '@hayate/crds/credentials.ts';
import { localPodIp, publishedPort } from '@hayate/crds/host-ports.ts';
import { podAttemptOf } from '@hayate/crds/recovery.ts';
import { telemetryPort } from '@hayate/crds/worker-config.ts';
import { type WorkerReport, workerReport } from '@hayate/crds/worker-report.ts';
import type { Cluster } from '@hayate/local/cluster.ts';
import { type Pod, podResource } from '@hayate/operator/kube/core.ts';
import { jobOf, mnistJob } from '../e2e/local-cluster.ts';

export const program = { module: path.join(import.meta.dirname, 'program.ts') };

/** A job with two workers that runs program.ts, by default without end. */
export function faultyJob(name: string, training: object, spec: object = {}) {
  return mnistJob(name, {
    workers: { replicas: 2 },
    training: { program, globalBatchSize: 8, steps: 1_000_000, ...training },
    ...spec,
  });
}

/** Polls rank 0, because the job's status lags by up to 20 s. Only reports of an attempt that trains are considered. */
export async function waitForReport(
  cluster: Cluster,
  name: string,
  condition: (report: WorkerReport) => boolean = () => true,
): Promise<WorkerReport> {
  for (const deadlineMs = performance.now() + 300_000; ; await sleep(100)) {
    const { status } = await jobOf(cluster, name);
    assert.ok(status?.phase !== 'Failed' && performance.now() < deadlineMs, JSON.stringify(status));
    const report = await readReport(
      cluster,
      `${name}-w0-a${podAttemptOf(status ?? {}, 0)}`,
      status?.credentials?.statusToken,
    ).catch(() => undefined);
    if (report?.stepSeconds !== undefined && condition(report)) return report;
  }
}

async function readReport({ client }: Cluster, podName: string, token?: string): Promise<WorkerReport> {
  const port = publishedPort(await client.get<Pod>(podResource, 'default', podName), telemetryPort);
  const response = await fetch(`http://${localPodIp}:${port}${statusPath(token)}`, {
    signal: AbortSignal.timeout(2000),
  });
  return workerReport.parse(await response.json());
}

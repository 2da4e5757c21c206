/** What jobs on several nodes need from their cluster: S3, their programs, and a view of jobs, pods and events. */
import { readFileSync } from 'node:fs';
import path from 'node:path';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { type CoreEvent, eventResource, type Pod, podResource } from '@hayate/operator/kube/core.ts';
import { startS3Server } from '../../../worker/io/storage/testing/s3-server.ts';
import { apply, reflectorOf } from '../kubernetes.ts';

/** The address of the first node, on which pods reach the servers of tests. */
export const firstNodeAddress = '10.99.0.1';
const programFiles = ['../../e2e/programs/small.ts', 'experts.ts'];

/** Holds the programs. */
export const configMapName = 'node-programs';

export type Site = Awaited<ReturnType<typeof openSite>>;

/** Hayate must be installed. The Secret gets the AWS_* variables; sites with different ones can share a cluster. */
export async function openSite(secretName = `s3-${process.pid}`) {
  await using stack = new AsyncDisposableStack();
  const s3 = stack.adopt(await startS3Server(firstNodeAddress), (server) => server.close());
  const programs = programFiles.map((file) => [
    path.basename(file),
    readFileSync(path.join(import.meta.dirname, file), 'utf8'),
  ]);
  await apply(
    { apiVersion: 'v1', kind: 'Secret', metadata: { name: secretName }, stringData: s3.env },
    { apiVersion: 'v1', kind: 'ConfigMap', metadata: { name: configMapName }, data: Object.fromEntries(programs) },
  );
  const views = {
    jobs: reflectorOf<TrainingJob>(resource),
    pods: reflectorOf<Pod>(podResource),
    events: reflectorOf<CoreEvent>(eventResource),
  };
  for (const view of Object.values(views)) {
    stack.defer(() => view.close());
    view.start();
    await view.waitForSync();
  }
  const opened = stack.move();
  const ports = {
    DNS: 53,
    Storage: Number(new URL(s3.env['AWS_ENDPOINT_URL']!).port),
    Registry: Number(new URL(`http://${process.env['HAYATE_TEST_REGISTRY']}`).port),
  };
  return {
    ...views,
    ports,
    secretName,
    s3Env: s3.env,
    bucketUrl: s3.url,
    [Symbol.asyncDispose]: () => opened.disposeAsync(),
  };
}

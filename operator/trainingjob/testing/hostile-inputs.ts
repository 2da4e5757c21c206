/** Everything that a tenant can write, and a job's life in which the operator reads all of it. */
import assert from 'node:assert/strict';
import type { JobDefaults } from '@hayate/crds/job-defaults.ts';
import { trainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Node, Pod } from '../../kube/core.ts';
import { ApiError } from '../../kube/errors.ts';
import { Store } from '../../kube/store.ts';
import { holdsNodesOf, holdsQuotaOf, mayTakeNodeOf } from '../placement/competition.ts';
import { parseReport } from '../status/progress.ts';
import { indexOf } from '../worker-pod.ts';
import { runningCluster, SimulatedCluster } from './simulated-cluster.ts';
import { SimulatedKueue } from './simulated-kueue.ts';

const container = {
  name: 'worker',
  image: 'image:1',
  command: ['node'],
  env: [{ name: 'A', valueFrom: { fieldRef: { fieldPath: 'metadata.name' } } }],
  envFrom: [{ secretRef: { name: 's3' } }],
  ports: [{ name: 'debug', containerPort: 9229 }],
  volumeMounts: [{ name: 'data', mountPath: '/data' }],
  resources: { requests: { cpu: '1' }, limits: { cpu: '2', memory: '1Gi' }, claims: [{ name: 'link' }] },
  securityContext: { runAsUser: 1, privileged: false, capabilities: { add: ['IPC_LOCK'] } },
};
const requirement = { key: 'pool', operator: 'In', values: ['spot'] };
const nodeAffinity = {
  requiredDuringSchedulingIgnoredDuringExecution: {
    nodeSelectorTerms: [{ matchExpressions: [requirement], matchFields: [] }],
  },
  preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 1, preference: {} }],
};

export const usualTemplate = {
  metadata: { labels: { team: 'a' }, annotations: { 'kueue.x-k8s.io/podset-slice-size': '2' } },
  spec: {
    containers: [container],
    initContainers: [{ ...container, name: 'init' }],
    volumes: [{ name: 'data', persistentVolumeClaim: { claimName: 'data' } }],
    imagePullSecrets: [{ name: 'registry' }],
    resourceClaims: [{ name: 'link' }],
    schedulingGates: [{ name: 'gate' }],
    tolerations: [{ key: 'gpu', operator: 'Exists', effect: 'NoSchedule' }],
    nodeSelector: { pool: 'spot' },
    affinity: { nodeAffinity },
    securityContext: { runAsUser: 1 },
    priorityClassName: 'batch',
    serviceAccountName: 'training',
    serviceAccount: 'training',
    hostNetwork: true,
    terminationGracePeriodSeconds: 60,
    activeDeadlineSeconds: 86_400,
  },
};

export const usualSpec = {
  suspend: false,
  workers: { replicas: 3, minReplicas: 1, resourceName: 'nvidia.com/gpu', template: usualTemplate },
  training: {
    program: { module: 'train.ts', configMap: { name: 'program', items: [{ key: 'a', path: 'train.ts' }] } },
    parameters: { rate: 1 },
    globalBatchSize: 2048,
    steps: 100,
  },
  communication: { port: 29_600, bandwidth: '25Gbit/s' },
  memory: { budget: '1Gi', sharding: 'Full' },
  checkpoint: { directory: '/data/runs', resumeFrom: 'earlier' },
  failurePolicy: { maxRestarts: 3, rules: [{ action: 'FailJob', onReasons: ['Program'] }], backoff: { factor: 2 } },
  activeDeadlineSeconds: 86_400,
  dependsOn: [],
  cleanup: { pods: 'All', ttlSecondsAfterFinished: 60 },
};

const validation = { step: 5, metrics: { loss: 1 } };
const report = {
  job: { uid: 'job-1', attempt: 1 },
  step: 5,
  totalSteps: 100,
  microBatches: { done: 1, total: 2 },
  loss: 1,
  timeToFirstStep: { compiling: 1 },
  resumedFrom: 'a checkpoint',
  initialWeights: ['loaded'],
  data: ['tokenized'],
  validation,
  best: validation,
  stoppedEarly: 'no progress',
  mlflowRun: 'http://mlflow',
  straggler: { rank: 1, cause: 'data', delaySeconds: 1 },
  network: { name: 'Socket', nodes: 2, busBytesPerSecond: 1, advice: 'none' },
  schedule: { order: 'FIFO', speedup: 0.9, source: 'Measured' },
  warnings: [{ reason: 'LongWarmup', message: 'long' }],
  outage: { service: 'Storage', message: 'no answer' },
  memory: { predictedBytes: 1, measuredBytes: 1 },
  sharding: 'Full',
  saving: { bytes: 1, totalBytes: 2 },
  checkpoint: { step: 5, time: '2026-01-01T00:00:00Z' },
  overdueCheckpointStep: 5,
  engine: 'xla',
  weightsDigest: 'digest',
};
const startupReport = {
  job: report.job,
  step: 0,
  totalSteps: 100,
  engine: 'xla',
  startup: { advances: 1, slowestRank: 1, phase: 'data' },
  compilation: { done: 1, cached: 0, total: 2, seconds: 1 },
  download: { bytes: 1, totalBytes: 2 },
  loading: { tensors: 1, total: 2 },
  reachability: { reached: ['127.0.0.8:29600'], unreached: ['127.0.0.9:29600'] },
};
const lossReport = { job: report.job, step: 5, totalSteps: 100, engine: 'xla', lostPeer: { rank: 1, message: 'lost' } };

export const usualInputs = {
  spec: usualSpec as unknown,
  defaults: { checkpoint: { directory: 's3://all/jobs' }, template: usualTemplate } as unknown,
  answers: { starting: startupReport, training: report, afterLoss: lossReport } as unknown,
  terminationMessage: {
    class: 'deviceFailed',
    reason: 'DeviceFailed',
    rank: 1,
    step: 5,
    message: 'the GPU has failed',
    startupPlan: { device: 'gpu', peakBytes: 1000 },
  } as unknown,
};

export interface Inputs extends Readonly<typeof usualInputs> {
  /** Rewrites the job's status or its pods. It is called at each stage of the job's life. */
  tamper?: (cluster: SimulatedCluster) => void;
}

export interface Site {
  hasKueue: boolean;
  nodeCount: number;
  /** Runs each reconcile, for example to time it. */
  around?: <T>(reconcile: () => T) => T;
}

const noGpu = { reason: 'Unschedulable', message: '0/3 nodes are available: 3 Insufficient nvidia.com/gpu.' } as const;
const reconcilesPerStage = 80;

/**
 * Takes a job through a refused pod, scheduling, startup, training, a failed worker and a resize. After each stage, the
 * reconcile of another job looks at this job. A job that is refused at the start goes no further. Returns the cluster.
 * @throws if a reconcile throws, or writes a status that the API server would refuse
 */
export function live(inputs: Inputs, { hasKueue, nodeCount, around = (reconcile) => reconcile() }: Site) {
  const cluster = new SimulatedCluster(inputs.spec as object);
  cluster.nodes = { availability: 'served', store: nodesOf(nodeCount) };
  cluster.forgeStatus({ defaults: inputs.defaults as JobDefaults });
  if (hasKueue) joinQueue(cluster);
  const neighbor = { ...runningCluster().observe()!, nodes: cluster.nodes.store, podsOf: () => cluster.pods.list() };
  const held = neighbor.pods.map((pod) => ({ ...pod, spec: { ...pod.spec, nodeName: 'node-0' } }));

  const settle = () => {
    if (cluster.job !== undefined) inputs.tamper?.(cluster);
    for (let count = 0; count < reconcilesPerStage; count++) {
      const { status } = cluster;
      if (around(() => cluster.reconcileOnce()) === 0) break;
      if (cluster.status !== status) trainingJobStatus.parse(cluster.status);
      for (const workload of cluster.kueue?.workloads.store.list() ?? []) assert.ok(JSON.stringify(workload));
    }
    const other = cluster.job;
    if (other === undefined) return;
    around(() => [holdsNodesOf(other, held, neighbor), holdsQuotaOf(other, held), mayTakeNodeOf(other, held[0]!)]);
  };
  const forPods = (act: (name: string, pod: Pod) => void) => {
    for (const pod of cluster.pods.list()) act(pod.metadata.name, pod);
    settle();
  };
  const answer = (stage: string) => {
    const heard = parseReport((inputs.answers as Record<string, unknown> | null)?.[stage], report.job);
    const { lostPeer, reachability, outage } = heard ?? {};
    cluster.report = heard;
    cluster.testify(...cluster.podNames.slice(0, 5).map((pod) => ({ pod, lostPeer, reachability, outage })));
    settle();
  };
  const wait = (seconds: number) => {
    cluster.nowMs += 1000 * seconds;
    forPods((name, pod) => pod.metadata.deletionTimestamp && cluster.remove(name));
  };
  const bind = (name: string, pod: Pod) => {
    const nodeName = `node-${Math.abs(indexOf(pod)) % nodeCount}`;
    cluster.pods.remove(pod);
    cluster.pods.put({ ...pod, spec: { ...pod.spec, nodeName } });
    cluster.schedule(name);
  };

  cluster.admitPod = () => new ApiError(400, 'BadRequest', 'the pod cannot be decoded');
  settle();
  if (cluster.condition('Accepted') === 'False Invalid') return cluster;
  if (cluster.kueue?.workload) cluster.kueue.admit();
  settle();
  // The client serializes each pod, and reads it back from the watch.
  cluster.admitPod = (pod) => void JSON.parse(JSON.stringify(pod));
  settle();
  forPods((name) => cluster.schedule(name, noGpu));
  forPods(bind);
  forPods((name, pod) => cluster.change(name, withoutImages(pod)));
  for (const name of cluster.podNames) cluster.change(name, { initContainerStatuses: [] });
  forPods((name) => cluster.run(name, false));
  answer('starting');
  forPods((name) => cluster.run(name));
  answer('training');
  answer('afterLoss');
  const message = JSON.stringify(inputs.terminationMessage);
  forPods((name, pod) => indexOf(pod) > 0 && cluster.terminate(name, 18, { message }));
  wait(10);
  wait(10);
  forPods((name, pod) => pod.spec.nodeName ?? cluster.schedule(name, noGpu));
  wait(60);
  wait(10);
  wait(10);
  forPods(bind);
  forPods((name) => cluster.run(name));
  return cluster;
}

function nodesOf(count: number): Store<Node> {
  const nodes = new Store<Node>();
  const spec = { taints: [{ key: 'gpu', effect: 'NoSchedule' }] };
  const status = { allocatable: { cpu: '64', memory: '1Ti', 'nvidia.com/gpu': '8' } };
  for (let at = 0; at < count; at++)
    nodes.put({ metadata: { name: `node-${at}`, labels: { pool: 'spot' } }, spec, status });
  return nodes;
}

function joinQueue(cluster: SimulatedCluster): void {
  cluster.kueue = new SimulatedKueue();
  cluster.kueue.localQueues.store.put({ metadata: { namespace: 'n', name: 'default' } });
  cluster.kueue.priorityClasses.store.put({ metadata: { name: 'batch' }, value: 1 });
}

/** The status of a pod whose images cannot be pulled. */
function withoutImages({ spec }: Pod): NonNullable<Pod['status']> {
  const waiting = ({ name }: { name: string }) => ({ name, state: { waiting: { reason: 'ErrImagePull' } } });
  return {
    containerStatuses: spec.containers.map(waiting),
    initContainerStatuses: spec.initContainers?.map(waiting) ?? [],
  };
}

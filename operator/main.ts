import { readFileSync } from 'node:fs';
import { pino } from 'pino';
import { type LeaseFlags, readFlags, usage } from './flags.ts';
import { serveHealth } from './health.ts';
import { jobController } from './job-controller.ts';
import { KubeClient } from './kube/client.ts';
import { type Clock, systemClock } from './kube/clock.ts';
import { Leadership } from './leadership.ts';
import { OperatorMetrics } from './metrics.ts';
import { type Log, Problems } from './problems.ts';

export interface OperatorOptions {
  /** Text of a kubeconfig; omitted = the service account of the pod this runs in. */
  kubeconfig?: string | undefined;
  /** Image for workers whose template names none. */
  workerImage: string;
  /** The same for workers that compute on a GPU; omitted = `workerImage`. */
  gpuWorkerImage?: string | undefined;
  /** Only jobs of this namespace; omitted = all. */
  namespace?: string | undefined;
  /** True on one machine, where the kubelet gives all workers a directory that outlasts their pods. False in a real cluster. */
  hasSharedVolume?: boolean;
  /** Lease by which replicas elect a leader; omitted = there is only this replica. */
  lease?: LeaseFlags | undefined;
  /** Called when the lease is lost, so that another replica may lead. The caller must end the process. */
  onLost?: () => void;
  /** Port of /metrics, /healthz and /readyz; omitted = not served. */
  metricsPort?: number | undefined;
  /** Address that the port is opened on; omitted = loopback only. */
  metricsHost?: string;
  clock?: Clock;
  log: Log;
  /** Aborts the start, for example while another replica leads. `startOperator` then resolves, and the result can be closed. */
  signal?: AbortSignal;
}

/** Timeout of a request about the lease. Two of them fit into the time in which a leader must renew it. */
const leaseTimeoutMs = 4000;

/**
 * Starts the operator. Resolves when it leads, its caches are filled and it runs jobs. `close` waits for the reconciles in
 * progress. Pods go on without an operator, and the next one reads all it needs from the API server.
 */
export async function startOperator(options: OperatorOptions): Promise<{ close(): Promise<void> }> {
  const { kubeconfig, workerImage, gpuWorkerImage, namespace, hasSharedVolume, lease, metricsPort, log } = options;
  const { metricsHost = '127.0.0.1', clock = systemClock, signal = new AbortController().signal } = options;
  const random = () => Math.random();
  const metrics = new OperatorMetrics();
  const problems = new Problems(log);
  const requests = {
    kubeconfig,
    clock,
    random,
    onRequest: (method: string, code: number) => metrics.request(method, code),
  };
  const leaseClient = new KubeClient({ ...requests, requestTimeoutMs: leaseTimeoutMs });
  const leadership = new Leadership({ client: leaseClient, namespace, lease, clock, random, log, problems });
  const client = new KubeClient({ ...requests, mayWriteForMs: () => leadership.mayWriteForMs() });
  const isForeign = (place: string) => leadership.isForeign(place);
  const images = { workerImage, gpuWorkerImage };
  const where = { client, namespace, isForeign, hasSharedVolume };
  const controller = jobController({ ...where, ...images, clock, random, log, metrics, problems });
  metrics.watchLeadership(() => leadership.state === 'leads');
  const whyNotReady = () => {
    if (problems.sentences.length > 0 || leadership.state === 'waits') return problems.sentences;
    return controller.isReady() ? [] : ['the caches are not filled yet'];
  };
  const health =
    metricsPort === undefined
      ? undefined
      : await serveHealth({
          host: metricsHost,
          port: metricsPort,
          whyNotReady,
          metrics: async () => ({ contentType: metrics.registry.contentType, text: await metrics.registry.metrics() }),
        });
  if (health !== undefined) metrics.watchProcess();
  if (await leadership.begin(signal)) {
    void leadership.lost().then(() => options.onLost?.());
    signal.addEventListener('abort', () => void controller.close(), { once: true });
    await controller.start();
    if (!signal.aborted) log.info({ namespace: namespace ?? '(all)' }, 'the operator is running');
  }
  return {
    async close() {
      await controller.close();
      await leadership.end();
      health?.close();
      health?.closeAllConnections();
      await Promise.all([client.close(), leaseClient.close()]);
    },
  };
}

async function main(argv: string[], env: NodeJS.ProcessEnv): Promise<void> {
  const flags = readFlags(argv, env);
  if (flags === 'help') {
    process.stdout.write(`${usage}\n`);
    return;
  }
  const { kubeconfigFile, logLevel, ...settings } = flags;
  const log = pino({ level: logLevel });
  const stopping = new AbortController();
  const stopped = new Promise<void>((resolve) => stopping.signal.addEventListener('abort', () => resolve()));
  for (const signal of ['SIGTERM', 'SIGINT'] as const) {
    process.once(signal, () => {
      log.info({ signal }, 'stopping');
      stopping.abort();
    });
  }
  const operator = await startOperator({
    ...settings,
    kubeconfig: kubeconfigFile === undefined ? undefined : readFileSync(kubeconfigFile, 'utf8'),
    log,
    signal: stopping.signal,
    onLost: () => {
      log.warn('the lease was not renewed in time, so another replica may lead; this process exits, to be restarted');
      process.exit(1);
    },
  });
  await stopped;
  await operator.close();
  process.exit(0);
}

if (import.meta.main) {
  main(process.argv.slice(2), process.env).catch((error: unknown) => {
    process.stderr.write(`${(error as Error).message}\n\n${usage}\n`);
    process.exitCode = 2;
  });
}

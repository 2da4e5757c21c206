import { setTimeout as sleep } from 'node:timers/promises';
import { isObject } from '@hayate/crds/object-meta.ts';
import { parseOptional } from '@hayate/crds/optional-input.ts';
import { Redactor } from '@hayate/crds/redact.ts';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { z } from 'zod';
import type { Termination } from '../../errors/termination.ts';
import { basicAuthorization, type Headers, httpCall, nameOf, readAtMost } from '../../io/http.ts';
import type { MetricsReport } from '../../program/callbacks.ts';

type Env = Readonly<Record<string, string | undefined>>;
type FinalStatus = 'FINISHED' | 'FAILED' | 'KILLED';

export interface MlflowOptions {
  config: Pick<WorkerConfig, 'job' | 'training'>;
  /** Identifies the run among the runs of its experiment. */
  firstJobUid: string;
  /** Has `MLFLOW_TRACKING_URI`, and MLflow's variables for the experiment and the credentials. */
  env: Env;
  now: () => Date;
  /** Called with the URL of the run's page. */
  onOpened: (url: string) => void;
  /** Called with a message for the user when an outage begins, and with undefined when the server has all metrics. */
  onProblem: (message: string | undefined) => void;
  times?: typeof defaultTimes;
}

const defaultTimes = { intervalMs: 1000, retryMs: 10_000, requestMs: 10_000 };
/** The limits of `runs/log-batch`. */
const limits = { metrics: 1000, params: 100, keyLength: 240, valueLength: 5000 };
/** During an outage, at most this many values wait in memory, which is enough for 50,000 steps. */
const maxWaitingMetrics = 200_000;
const maxResponseBytes = 16 << 20;
const uidTag = 'hayate.job_uid';

/** The names that the MLflow callback of transformers uses, so that the runs of both share their charts. */
const stepMetricNames: Readonly<Record<string, string>> = {
  learningRate: 'learning_rate',
  gradientNorm: 'grad_norm',
  samplesPerSecond: 'samples_per_second',
};

const entries = z.array(z.object({ key: z.string(), value: z.string().default('') })).default([]);
const run = z.object({
  info: z.object({ run_id: z.string(), experiment_id: z.string() }),
  data: z.object({ params: entries }).default({ params: [] }),
});
const refusal = z.object({ error_code: z.string(), message: z.string() });

class RefusedError extends Error {
  readonly code: string | undefined;

  constructor(method: string, status: number, text: string, host: string) {
    const { error_code: code, message } = refusal.safeParse(parseOptional(text)).data ?? {};
    let detail = message?.slice(0, 300) ?? 'check MLFLOW_TRACKING_URI';
    // Do not quote the answer to bad credentials, because it may repeat them.
    if (status === 401 || status === 403)
      detail = 'check MLFLOW_TRACKING_TOKEN, or MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD';
    // Since version 3.5, a server accepts only localhost and private addresses by default.
    if (status === 403 && text.startsWith('Invalid Host header'))
      detail = `start the server with --allowed-hosts ${host}`;
    super(`it answered ${method} with status ${status} (${detail})`);
    this.code = code;
  }
}

/**
 * The status of the run after an attempt that did not finish. Only the operator knows whether the job will restart, so
 * every failure makes the run `FAILED`, and the next attempt makes it `RUNNING` again.
 */
export function statusAfter({ class: cause, reason, rootClass }: Termination): FinalStatus {
  const wasStopped = cause === 'terminated' || rootClass === 'terminated' || reason === 'PeerTerminated';
  return wasStopped ? 'KILLED' : 'FAILED';
}

/**
 * Logs a job's parameters and metrics to an MLflow tracking server in the background. While the server is unavailable,
 * the metrics wait in memory. No method throws, and only `end` waits.
 * Source: https://mlflow.org/docs/latest/api_reference/rest-api.html
 */
export class MlflowRun {
  readonly #options: MlflowOptions;
  readonly #times: typeof defaultTimes;
  readonly #waiting: object[] = [];
  /** Aborted to end the pause between two uploads, once the job has ended. */
  readonly #ending = new AbortController();
  readonly #cancelled = new AbortController();
  readonly #logging: Promise<void>;
  #runId: string | undefined;
  #finalStatus: FinalStatus | undefined;
  /** The status that the server has yet to get. */
  #unsentStatus: FinalStatus | 'RUNNING' | undefined;
  #isFailing = false;
  #droppedSteps = 0;

  constructor(options: MlflowOptions) {
    this.#options = options;
    this.#times = options.times ?? defaultTimes;
    this.#logging = this.#log();
  }

  report({ kind, step, timeMs: timestamp, metrics }: MetricsReport): void {
    // The limit applies only to steps, so that no validation is lost.
    if (kind === 'step' && this.#waiting.length >= maxWaitingMetrics) {
      this.#droppedSteps++;
      return;
    }
    for (const [name, value] of Object.entries(metrics)) {
      const key = keyOf(kind === 'validation' ? `eval_${name}` : (stepMetricNames[name] ?? name));
      // JSON has no NaN or Infinity, so MLflow takes them as strings.
      this.#waiting.push({ key, value: Number.isFinite(value) ? value : String(value), step, timestamp });
    }
  }

  /** Changes the run's status after the waiting metrics, and goes on logging. */
  setStatus(status: FinalStatus | 'RUNNING'): void {
    this.#unsentStatus = status;
  }

  /** Sends the waiting metrics and ends the run. Only the `status` of the first call is used. */
  async end(status: FinalStatus, timeoutMs: number): Promise<void> {
    this.#finalStatus ??= status;
    this.#ending.abort();
    const timer = setTimeout(() => this.#cancelled.abort(), timeoutMs);
    await this.#logging;
    clearTimeout(timer);
  }

  async #log(): Promise<void> {
    const { intervalMs, retryMs } = this.#times;
    for (let isLast = false; !isLast; ) {
      isLast = this.#finalStatus !== undefined;
      try {
        await this.#upload(this.#finalStatus);
        if (this.#isFailing) this.#recovered();
        this.#isFailing = false;
      } catch (error) {
        if (!this.#isFailing) this.#warn(error as Error);
        this.#isFailing = true;
      }
      await sleep(this.#isFailing ? retryMs : intervalMs, undefined, { signal: this.#ending.signal }).catch(() => {});
    }
  }

  async #upload(finalStatus: FinalStatus | undefined): Promise<void> {
    const run_id = (this.#runId ??= await this.#open());
    while (this.#waiting.length > 0) {
      const metrics = this.#waiting.slice(0, limits.metrics);
      await this.#call('runs/log-batch', { run_id, metrics });
      this.#waiting.splice(0, metrics.length);
    }
    const status = finalStatus ?? this.#unsentStatus;
    if (status === undefined) return;
    const end = status !== 'RUNNING' && { end_time: this.#options.now().getTime() };
    await this.#call('runs/update', { run_id, status, ...end });
    if (this.#unsentStatus === status) this.#unsentStatus = undefined;
  }

  /** Finds or creates the job's run, logs the parameters, and returns the run's id. */
  async #open(): Promise<string> {
    const { config, env, onOpened } = this.#options;
    const { info, data } = await this.#findOrCreateRun();
    const { run_id, experiment_id } = info;
    onOpened(`${serverOf(env).base}/#/experiments/${experiment_id}/runs/${run_id}`);
    await this.#call('runs/update', { run_id, status: 'RUNNING' });
    const logged = new Map(data.params.map(({ key, value }) => [key, value]));
    const unlogged = paramsOf(config.training, env).filter(({ key, value }) => logged.get(key) !== value);
    while (unlogged.length > 0) {
      const batch = unlogged.splice(0, limits.params);
      const params = batch.filter(({ key }) => !logged.has(key));
      // MLflow refuses to change a parameter, so a value that has changed since the run began becomes a tag.
      const tags = batch.flatMap(({ key, value }) => (logged.has(key) ? { key: `resumed.${key}`, value } : []));
      await this.#call('runs/log-batch', { run_id, params, tags });
    }
    return run_id;
  }

  async #findOrCreateRun(): Promise<z.output<typeof run>> {
    const { config, firstJobUid, env, now } = this.#options;
    const givenId = env['MLFLOW_RUN_ID'];
    if (givenId) return z.object({ run }).parse(await this.#call(`runs/get?run_id=${encodeURIComponent(givenId)}`)).run;
    const experiment_id = await this.#experimentId();
    const search = { experiment_ids: [experiment_id], filter: `tags.\`${uidTag}\` = '${firstJobUid}'` };
    const [earlier] = z.object({ runs: z.array(run).default([]) }).parse(await this.#call('runs/search', search)).runs;
    if (earlier !== undefined) return earlier;
    const tags = [
      { key: uidTag, value: firstJobUid },
      { key: 'hayate.namespace', value: config.job.namespace },
    ];
    const created = { experiment_id, run_name: config.job.name, start_time: now().getTime(), tags };
    return z.object({ run }).parse(await this.#call('runs/create', created)).run;
  }

  /** As in MLflow's own client, an experiment that is given by its name is created if it does not exist. */
  async #experimentId(): Promise<string> {
    const { MLFLOW_EXPERIMENT_NAME: name, MLFLOW_EXPERIMENT_ID: id } = this.#options.env;
    if (!name) return id || '0';
    const experiment = z.object({ experiment_id: z.string() });
    try {
      const found = await this.#call(`experiments/get-by-name?experiment_name=${encodeURIComponent(name)}`);
      return z.object({ experiment }).parse(found).experiment.experiment_id;
    } catch (error) {
      if (!(error instanceof RefusedError) || error.code !== 'RESOURCE_DOES_NOT_EXIST') throw error;
      return experiment.parse(await this.#call('experiments/create', { name })).experiment_id;
    }
  }

  async #call(method: string, request?: object): Promise<unknown> {
    const { base, headers } = serverOf(this.#options.env);
    const signal = AbortSignal.any([this.#cancelled.signal, AbortSignal.timeout(this.#times.requestMs)]);
    const url = new URL(`${base}/api/2.0/mlflow/${method}`);
    try {
      const { status, body } = await httpCall(url, headers, signal, request && JSON.stringify(request));
      const text = String(await readAtMost(body, maxResponseBytes));
      const answer = parseOptional(text);
      if (status !== 200 || !isObject(answer)) throw new RefusedError(method.split('?')[0]!, status, text, url.host);
      return answer;
    } catch (error) {
      throw signal.aborted ? new Error('it did not answer in time') : error;
    }
  }

  /** Withdraws the warning, unless the outage was so long that steps were dropped. */
  #recovered(): void {
    const dropped = this.#droppedSteps;
    const message = `MLflow works again, but lacks the metrics of ${dropped} steps; TensorBoard's files have all metrics`;
    this.#options.onProblem(dropped > 0 ? message : undefined);
  }

  #warn({ message }: Error): void {
    const { env, onProblem } = this.#options;
    const effect = 'Training continues, and the metrics are sent if the server works again before rank 0 exits';
    onProblem(new Redactor(env).text(`cannot log to MLflow: ${message}. ${effect}`));
  }
}

/** Returns the server's URL without credentials, and the headers for its requests. A password beats a token. */
function serverOf(env: Env): { base: string; headers: Headers } {
  const url = URL.parse(env['MLFLOW_TRACKING_URI']!.trim());
  if (url === null || !/^https?:$/.test(url.protocol))
    throw new Error('MLFLOW_TRACKING_URI must be the http:// or https:// URL of a tracking server');
  const { MLFLOW_TRACKING_USERNAME: username, MLFLOW_TRACKING_PASSWORD: password, MLFLOW_TRACKING_TOKEN: token } = env;
  const headers: Record<string, string> = { 'content-type': 'application/json' };
  if (username && password)
    headers['authorization'] = `Basic ${Buffer.from(`${username}:${password}`).toString('base64')}`;
  else if (token) headers['authorization'] = `Bearer ${token}`;
  else if (url.username !== '') headers['authorization'] = basicAuthorization(url);
  if (env['MLFLOW_WORKSPACE']) headers['x-mlflow-workspace'] = env['MLFLOW_WORKSPACE'];
  return { base: nameOf(url).replace(/\/+$/, ''), headers };
}

/** Replaces the characters that MLflow refuses in the name of a metric or parameter. */
const keyOf = (name: string) => name.replaceAll(/^\.|[^\w.-]/g, '_').slice(0, limits.keyLength);

/** Lists `spec.training` with keys such as `globalBatchSize` and `parameters.lora.rank`, without credentials. */
function paramsOf(training: WorkerConfig['training'], env: Env): { key: string; value: string }[] {
  const flatten = (value: unknown, path: string[]): [string, string][] =>
    typeof value === 'object' && value !== null && Object.keys(value).length > 0
      ? Object.entries(value).flatMap(([name, inner]) => flatten(inner, [...path, name]))
      : [[keyOf(path.join('.')), typeof value === 'string' ? value : JSON.stringify(value)]];
  const all = new Map(flatten(training, []));
  // A parameter with a name such as `apiKey` is masked like an environment variable of that name.
  const redactor = new Redactor({ ...env, ...Object.fromEntries(all) });
  return Array.from(all, ([key, value]) => ({ key, value: redactor.text(value).slice(0, limits.valueLength) }));
}

import type { CallbackContext, Callbacks } from 'hayate';
import { z } from 'zod';

const run = z.object({ info: z.object({ run_id: z.string() }) });
/** The limit of `runs/log-batch`. */
const maxMetricsPerRequest = 1000;

/**
 * Logs a job to the default experiment of an MLflow tracking server, as one run that continues after restarts.
 * See https://mlflow.org/docs/latest/api_reference/rest-api.html
 */
export async function mlflow(trackingUri: string, { job, parameters }: CallbackContext<object>): Promise<Callbacks> {
  const post = async (method: string, body: object): Promise<unknown> => {
    const response = await fetch(`${trackingUri}/api/2.0/mlflow/runs/${method}`, {
      method: 'POST',
      headers: { 'content-type': 'application/json' },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(20_000),
    });
    if (!response.ok)
      throw new Error(`MLflow answered runs/${method} with ${response.status}: ${await response.text()}`);
    return await response.json();
  };

  const found = await post('search', { experiment_ids: ['0'], filter: `tags.job_uid = '${job.uid}'` });
  const [earlier] = z.object({ runs: z.array(run).default([]) }).parse(found).runs;
  const tags = [{ key: 'job_uid', value: job.uid }];
  const create = () => post('create', { experiment_id: '0', run_name: job.name, start_time: Date.now(), tags });
  const { run_id } = (earlier ?? z.object({ run }).parse(await create()).run).info;
  const params = Object.entries(parameters).map(([key, value]) => ({ key, value: JSON.stringify(value) }));
  // Log the parameters only for a new run, because MLflow does not allow them to change.
  await (earlier ? post('update', { run_id, status: 'RUNNING' }) : post('log-batch', { run_id, params }));

  return {
    async onMetrics(reports) {
      const points = reports.flatMap(({ kind, step, timeMs, metrics }) =>
        Object.entries(metrics).map(([name, value]) => ({
          key: kind === 'validation' ? `val_${name}` : name,
          value: Number.isFinite(value) ? value : String(value),
          step,
          timestamp: timeMs,
        })),
      );
      while (points.length > 0) await post('log-batch', { run_id, metrics: points.splice(0, maxMetricsPerRequest) });
    },
    onEnd: (outcome) =>
      post('update', { run_id, status: outcome === 'finished' ? 'FINISHED' : 'KILLED', end_time: Date.now() }),
  };
}

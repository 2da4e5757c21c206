import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Redactor } from '@hayate/crds/redact.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { formatMetrics, formatSeconds } from '@hayate/worker/format.ts';
import { count, displayPath } from './format.ts';
import type { Terminal } from './output.ts';
import type { JobResult } from './progress/report.ts';
import { isLocked } from './run-directory.ts';

const recordsFile = 'jobs.json';

interface JobRecord {
  job: string;
  parameters: Readonly<Record<string, unknown>>;
  globalBatchSize: number;
  /** Unset until the job has ended. */
  result: Result | undefined;
}

interface Result {
  phase: string;
  seconds?: number;
  steps?: number | undefined;
  loss?: number | undefined;
  validation?: Readonly<Record<string, number>> | undefined;
}

/** Saves what `hayate runs` lists. A run goes on without that if the disk is full. */
export function recordJobs(
  run: string,
  jobs: readonly TrainingJob[],
  results: readonly JobResult[],
  env: NodeJS.ProcessEnv,
): void {
  const records = jobs.map(({ metadata, spec: { training } }): JobRecord => {
    const ended = results.find(({ state }) => state.name === metadata.name && state.namespace === metadata.namespace);
    const { parameters, globalBatchSize } = training;
    const { steps = ended?.state.report?.step, loss, validation } = ended?.ranks[0] ?? {};
    const result = ended && {
      phase: ended.state.phase,
      seconds: ended.seconds,
      steps,
      loss,
      validation: validation?.metrics,
    };
    return { job: metadata.name, parameters: redacted(parameters, env), globalBatchSize, result };
  });
  try {
    writeFileSync(join(run, recordsFile), JSON.stringify(records));
  } catch {
    // The workers report a full disk.
  }
}

/** A parameter with a name such as `apiKey` is as secret as an environment variable with that name. */
function redacted<T>(parameters: T, env: NodeJS.ProcessEnv): T {
  const texts = (value: unknown, path: string): [string, string][] =>
    typeof value === 'string'
      ? [[path, value]]
      : Object.entries(value ?? {}).flatMap(([key, each]) => texts(each, `${path}.${key}`));
  return new Redactor({ ...env, ...Object.fromEntries(texts(parameters, 'parameters')) }).value(parameters);
}

/** Prints the jobs of all local runs, oldest first. @returns the exit status */
export function listRuns({ directory, json }: { directory: string; json: boolean }, terminal: Terminal): number {
  const root = join(directory, 'runs');
  const stampOf = (name: string) => name.slice(name.indexOf('-'));
  const names = orEmpty(() => readdirSync(root)).sort((a, b) =>
    stampOf(a).localeCompare(stampOf(b), 'en', { numeric: true }),
  );
  const listed = names.flatMap((name) => {
    const run = join(root, name);
    const records = orEmpty(() => JSON.parse(readFileSync(join(run, recordsFile), 'utf8')) as JobRecord[]);
    return records.map(({ result, ...record }) => ({
      run: displayPath(run, terminal.cwd),
      ...record,
      ...(result ?? { phase: isLocked(run) ? 'Running' : 'Interrupted' }),
    }));
  });
  if (listed.length === 0) terminal.writeError(`no runs in ${root}; start one with hayate run\n`);
  for (const each of listed) terminal.write(`${json ? JSON.stringify(each) : describe(each)}\n`);
  return 0;
}

function describe(listed: Omit<JobRecord, 'result'> & Result & { run: string }): string {
  const { run, job, phase, seconds, steps, loss, validation, parameters, globalBatchSize } = listed;
  const settings = Object.entries({ ...parameters, globalBatchSize }).map(
    ([key, value]) => `${key}=${JSON.stringify(value)}`,
  );
  const outcome = [
    phase,
    ...(steps === undefined ? [] : [count(steps, 'step')]),
    ...(seconds === undefined ? [] : [formatSeconds(seconds)]),
    ...(loss === undefined ? [] : [formatMetrics({ loss })]),
  ];
  return [
    `${run}  ${job}: ${outcome.join(', ')}`,
    `  parameters  ${settings.join(' ')}`,
    ...(validation === undefined ? [] : [`  validation  ${formatMetrics(validation)}`]),
  ].join('\n');
}

function orEmpty<T>(read: () => T[]): T[] {
  try {
    return read();
  } catch {
    return [];
  }
}

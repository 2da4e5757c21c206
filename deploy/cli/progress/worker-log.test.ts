import assert from 'node:assert/strict';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import { type LogLine, WorkerLog } from './worker-log.ts';

const job = { metadata: { namespace: 'default' }, spec: { workers: {} } } as TrainingJob;

/** Follows a log until `count` lines have arrived, and returns all that arrive until it is closed. */
async function linesOf(followLog: KubeClient['followLog'], count: number): Promise<LogLine[]> {
  const lines: LogLine[] = [];
  const { promise, resolve } = Promise.withResolvers<void>();
  const log = new WorkerLog({ followLog }, job, 'pod', (line) => lines.push(line) >= count && resolve());
  await promise;
  await log.close(new AbortController().signal);
  return lines;
}

describe('WorkerLog', () => {
  it('shows every line once, although the stream breaks or ends early', async () => {
    const times = ['00.900', '01.100', '01.200', '01.200', '01.200', '02.000'];
    const log = times.map((time, at) => `2026-01-01T00:00:${time}000000Z line ${at}`);
    const written = [3, 4];
    const lines = await linesOf(async function* (_namespace, _pod, { sinceTime = '' }) {
      const end = written.shift();
      yield* log.slice(0, end).filter((line) => line >= sinceTime.slice(0, 19));
      if (end === 3) throw new Error('other side closed');
      yield 'unable to retrieve container logs';
    }, log.length);
    assert.deepEqual(
      lines,
      times.map((_, at) => ({ kind: 'output', text: `line ${at}` })),
    );
  });

  it('reports that the user may not read the log', async () => {
    const lines = await linesOf(() => {
      throw new ApiError(403, 'Forbidden', 'no');
    }, 1);
    assert.deepEqual(lines, [{ kind: 'denied' }]);
  });
});

import assert from 'node:assert/strict';
import type { WorkerError } from '../termination.ts';
import { ComputeLink } from './link.ts';

describe('ComputeLink', () => {
  const links: ComputeLink[] = [];
  afterEach(async () => {
    for (const link of links.splice(0)) await link.close();
  });

  const never = () => assert.fail('unexpected callback');
  const handlers = { onNotice: never, onFailure: never };

  /** Runs `code` as the compute thread and returns its failure. */
  const terminationOf = (code: string) =>
    new Promise<WorkerError>((resolve) => {
      const entry = new URL(`data:text/javascript,${encodeURIComponent(`${code}; setTimeout(() => {}, 60_000)`)}`);
      links.push(new ComputeLink(entry, { ...handlers, onFailure: resolve }));
    });

  it('reports any uncaught exception as a program error', async () => {
    for (const [thrown, words] of [
      ['null', /program threw null as an uncaught exception, e.g. in a timer or a promise/],
      ['undefined', /threw undefined/],
      ["'no more data'", /threw 'no more data'/],
      ['Object.create(null)', /threw \{\}/],
      ["new RangeError('too far')", /threw RangeError: too far[\s\S]*data:text/],
    ] as const) {
      const { termination } = await terminationOf(`setTimeout(() => { throw ${thrown}; })`);
      assert.deepEqual([termination.class, termination.reason], ['program', 'Uncaught']);
      assert.match(termination.message, words);
      const rejected = await terminationOf(`Promise.reject(${thrown})`);
      assert.equal(rejected.termination.class, 'program');
    }
  });

  it('cancels pending GPU collectives, which would block thread termination', async () => {
    const code = `
      import { parentPort } from 'node:worker_threads';
      parentPort.on('message', ({ watch }) => parentPort.postMessage({ kind: 'progress', state: watch.cancelled }));`;
    const entry = new URL(`data:text/javascript,${encodeURIComponent(code)}`);
    const cancelled = await new Promise<Int32Array>((resolve) => {
      const onNotice = (notice: object) => resolve((notice as { state: Int32Array }).state);
      const link = new ComputeLink(entry, { ...handlers, onNotice });
      links.push(link);
      void link.connect(new Uint8Array(), 1000);
    });
    assert.equal(cancelled[0], 0);
    await links.pop()?.close();
    assert.equal(cancelled[0], 1);
  });

  it('reports process.exit as a program error', async () => {
    const { termination } = await terminationOf('process.exit(0)');
    assert.equal(termination.class, 'program');
    assert.match(termination.message, /exited the compute thread with code 0/);
  });
});

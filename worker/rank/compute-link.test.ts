import assert from 'node:assert/strict';
import { ComputeLink } from './compute-link.ts';
import type { WorkerError } from './termination.ts';

describe('ComputeLink', () => {
  const links: ComputeLink[] = [];
  afterEach(async () => {
    for (const link of links.splice(0)) await link.close();
  });

  const never = () => assert.fail('it does not train');
  const handlers = { onReport: never, onFailure: never };

  /** How a compute thread that runs `code` ends. */
  const terminationOf = (code: string) =>
    new Promise<WorkerError>((resolve) => {
      const entry = new URL(`data:text/javascript,${encodeURIComponent(`${code}; setTimeout(() => {}, 60_000)`)}`);
      links.push(new ComputeLink(entry, { ...handlers, onFailure: resolve }));
    });

  it('blames the program for whatever it throws where nothing catches it', async () => {
    for (const [thrown, words] of [
      ['null', /program threw null where nothing catches it, as in a timer or a promise/],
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

  it('ends every wait of its GPU for other ranks before it ends the thread, which could not end otherwise', async () => {
    const code = `
      import { parentPort } from 'node:worker_threads';
      parentPort.on('message', ({ watch }) => parentPort.postMessage({ kind: 'snapshot', state: watch.cancelled }));`;
    const entry = new URL(`data:text/javascript,${encodeURIComponent(code)}`);
    const cancelled = await new Promise<Int32Array>((resolve) => {
      const onReport = (report: object) => resolve((report as { state: Int32Array }).state);
      const link = new ComputeLink(entry, { ...handlers, onReport });
      links.push(link);
      void link.connect(new Uint8Array(), 1000);
    });
    assert.equal(cancelled[0], 0);
    await links.pop()?.close();
    assert.equal(cancelled[0], 1);
  });

  it('blames it for termination its thread', async () => {
    const { termination } = await terminationOf('process.exit(0)');
    assert.equal(termination.class, 'program');
    assert.match(termination.message, /ended the thread that it runs in, with code 0/);
  });
});

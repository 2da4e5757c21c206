import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { LogWriter } from './logs.ts';
import { type LogQuery, lastLines, readLog } from './read-log.ts';

const plain: LogQuery = { follow: false, timestamps: false };

describe('pod logs', () => {
  let directory: string;
  let path: string;
  let nowMs: number;
  let log: LogWriter;
  const problems: string[] = [];

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'hayate-logs-'));
    path = join(directory, 'pod.log');
    nowMs = Date.parse('2026-01-01T00:00:00Z');
    problems.length = 0;
    log = new LogWriter(
      path,
      () => nowMs,
      (message) => problems.push(message),
    );
  });
  afterEach(() => rmSync(directory, { recursive: true, force: true }));

  async function read(query: LogQuery, from = path): Promise<string> {
    let text = '';
    for await (const line of readLog(from, query, () => true, new AbortController().signal)) text += line;
    return text;
  }

  it('return the output with and without timestamps', async () => {
    log.write('stdout', Buffer.from('one\ntw'));
    nowMs += 1500;
    log.write('stdout', Buffer.from('o\n'));
    await log.close();
    assert.equal(await read(plain), 'one\ntwo\n');
    assert.equal(
      await read({ ...plain, timestamps: true }),
      '2026-01-01T00:00:00.000Z one\n2026-01-01T00:00:01.500Z two\n',
    );
  });

  it('keep a character split across chunks, and an unterminated last line', async () => {
    const bytes = Buffer.from('疾風');
    log.write('stdout', bytes.subarray(0, 4));
    log.write('stderr', Buffer.from('other\n'));
    log.write('stdout', bytes.subarray(4));
    await log.close();
    assert.equal(await read(plain), 'other\n疾風\n');
  });

  it('split an endless line to bound memory', async () => {
    log.write('stdout', Buffer.alloc(150_000, 'x'));
    await log.close();
    const lines = readFileSync(path, 'utf8').split('\n').filter(Boolean);
    assert.deepEqual(
      lines.map((line) => line.length - '2026-01-01T00:00:00.000Z stdout P '.length),
      [65_536, 65_536, 18_928],
    );
  });

  it('show the last lines, or those since a time', async () => {
    for (const text of ['a\n', 'b\n', 'c\n']) {
      log.write('stdout', Buffer.from(text));
      nowMs += 1000;
    }
    await log.close();
    assert.equal(await read({ ...plain, tailLines: 2 }), 'b\nc\n');
    assert.equal(await read({ ...plain, tailLines: 0 }), '');
    assert.equal(await read({ ...plain, sinceMs: nowMs - 1000 }), 'c\n');
  });

  it('are followed to the end of the process', async () => {
    let over = false;
    const seen: string[] = [];
    const following = (async () => {
      const query = { ...plain, follow: true, tailLines: 1 };
      for await (const line of readLog(path, query, () => over, new AbortController().signal)) {
        seen.push(line);
        if (line === 'second\n') {
          log.write('stdout', Buffer.from('third\n'));
          await log.close();
          over = true;
        }
      }
    })();
    log.write('stdout', Buffer.from('first\nsecond\n'));
    await following;
    assert.deepEqual(seen.slice(-2), ['second\n', 'third\n']);
  });

  it('are empty for a pod that never ran', async () => {
    assert.equal(await read(plain, join(directory, 'none.log')), '');
  });

  it('report a full disk or another write error without stopping the process @linux', async () => {
    for (const bad of ['/dev/full', join(directory, 'no', 'such', 'directory')]) {
      const writer = new LogWriter(
        bad,
        () => nowMs,
        (message) => problems.push(message),
      );
      writer.write('stdout', Buffer.from('lost\n'));
      await writer.close();
      assert.equal(writer.write('stdout', Buffer.from('lost too\n')), true);
      await writer.close();
    }
    assert.equal(problems.length, 2);
    assert.equal(problems[0], 'the disk is full: /dev/full could not be written; free some space and start again');
    assert.match(problems[1] ?? '', /directory could not be written: ENOENT/);
  });

  it('are followed without a gap while they grow', async () => {
    let over = false;
    const followed: string[] = [];
    const following = (async () => {
      const query = { ...plain, follow: true };
      for await (const line of readLog(path, query, () => over, new AbortController().signal)) followed.push(line);
    })();
    const lines = Array.from({ length: 1000 }, (_, i) => `line ${i} ${'疾'.repeat(i)}\n`);
    for (const [i, line] of lines.entries()) {
      // The writer waits for the reader, so that the reader has to continue several times.
      while (followed.length < i - 300) await new Promise((resolve) => setTimeout(resolve, 1));
      log.write('stdout', Buffer.from(line));
      await log.drained();
    }
    await log.close();
    over = true;
    await following;
    assert.deepEqual(followed, lines);
    assert.equal(await read(plain), lines.join(''));
    assert.deepEqual(
      lastLines(path, 60, 2000),
      lines.slice(-60).map((line) => line.trim()),
    );
  });

  it('show the end of a long line shortened', async () => {
    log.write('stdout', Buffer.from(`short\n${'x'.repeat(5000)}\n`));
    await log.close();
    assert.deepEqual(lastLines(path, 12, 10), ['short', 'xxxxxxxxxx … (5000 characters)']);
    assert.deepEqual(lastLines(join(directory, 'none.log'), 12, 10), []);
  });
});

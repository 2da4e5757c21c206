import assert from 'node:assert/strict';
import { DataServer } from '../../data/testing/data-server.ts';
import { readBytes } from '../../io/storage/readable-file.ts';
import { ModelFiles } from './weights-file.ts';

describe('ModelFiles', () => {
  let server: DataServer;
  beforeEach(async () => {
    server = await DataServer.start();
    server.write('a', '0123456789');
  });
  afterEach(() => server.close());

  it('times out if the headers or the body of the first response stall', async () => {
    const timedOut = { name: 'StorageError', code: 'failed', message: /\/a is unavailable: .*no response within/ };
    server.faults.push(() => {});
    await assert.rejects(new ModelFiles(server.url('a'), { timeoutMs: 100 }).open(), timedOut);
    server.faults.splice(0, 1, (response) => response.writeHead(200).write('01'));
    await assert.rejects(new ModelFiles(server.url('a'), { timeoutMs: 100 }).open(), timedOut);
  });

  it('asks a server that redirects only once, and again if the signed URL has expired', async () => {
    const hub = await DataServer.start();
    try {
      hub.write('a', '');
      for (const signature of [1, 2])
        hub.faults.push((response) => response.writeHead(302, { location: server.url(`a?${signature}`) }).end());
      const file = await new ModelFiles(hub.url('a').replace('//', '//user:token@')).open();
      const read = async (offset: number) => String(await readBytes(file, offset, 2));
      assert.deepEqual([await read(0), await read(2), hub.requests.length], ['01', '23', 1]);
      server.faults.push((response) => response.writeHead(403).end());
      assert.deepEqual([await read(4), await read(6), hub.requests.length], ['45', '67', 2]);
      assert.equal(server.requests.at(-1)?.url, '/a?2');
      assert.ok(hub.requests.every(({ headers }) => headers.authorization === `Basic ${btoa('user:token')}`));
      assert.ok(server.requests.every(({ headers }) => headers.authorization === undefined));
    } finally {
      hub.close();
    }
  });
});

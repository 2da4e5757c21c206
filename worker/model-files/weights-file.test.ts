import assert from 'node:assert/strict';
import { DataServer } from '../data/testing/data-server.ts';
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
});

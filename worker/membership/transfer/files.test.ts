import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { credentials } from '../../../test/security/credentials.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { chunksOf, type FileAccess, maxBytesIn } from '../../io/storage/storage.ts';
import { type ControlPort, openControlPort } from '../control-port.ts';
import { RemoteFiles, serveFiles } from './files.ts';

describe('the files of rank 0', function () {
  this.timeout(30_000);
  let directory: string;
  let control: ControlPort;
  let remote: RemoteFiles;
  let losses: string[];
  beforeEach(async () => {
    directory = mkdtempSync(`${tmpdir()}/hayate-files-`);
    control = await openControlPort({ host: '127.0.0.1', port: 0 }, credentials);
    losses = [];
    remote = new RemoteFiles(`127.0.0.1:${control.port}`, credentials, 1, (why) => losses.push(why));
  });
  afterEach(async () => {
    remote.close();
    await control.close(0);
    rmSync(directory, { recursive: true });
  });
  const serve = (storage: FileAccess, attempt = 1) => serveFiles(control.server, { directory, attempt, storage });
  const writingWith = (write: FileAccess['write']): FileAccess => ({ stat: assert.fail, read: assert.fail, write });

  it('are written and read in ranges', async () => {
    serve(defaultStorage);
    const [file, content] = [`${directory}/a.safetensors`, randomBytes(3_000_000)];
    assert.equal(await remote.stat(file), undefined);
    await remote.write(file, [content.subarray(0, 7), content.subarray(7)]);
    assert.deepEqual(readFileSync(file), content);
    assert.equal((await remote.stat(file))?.bytes, content.length);
    const target = Buffer.alloc(content.length);
    assert.equal(await remote.read(file, 10, target), content.length - 10);
    assert.deepEqual(target.subarray(0, -10), content.subarray(10));
  });

  it('are limited to checkpoint files and to one attempt', async () => {
    const stop = serve(defaultStorage);
    for (const name of ['../a.safetensors', 'job.json'])
      await assert.rejects(remote.write(`${directory}/${name}`, []), /is not a checkpoint file/);
    stop();
    serve(defaultStorage, 2);
    await assert.rejects(remote.stat(`${directory}/a.safetensors`), /is not a checkpoint file of attempt 2/);
  });

  it('report a full disk as such, and not as a lost rank', async () => {
    serve(writingWith(() => Promise.reject(Object.assign(new Error('no space'), { code: 'ENOSPC' }))));
    await assert.rejects(remote.write(`${directory}/a.safetensors`, [new Uint8Array(8 << 20)]), { code: 'ENOSPC' });
    assert.deepEqual(losses, []);
  });

  it('are not created if the sender stops halfway', async () => {
    const stored = Promise.withResolvers<void>();
    serve(
      writingWith((file, content) => {
        async function* interrupted() {
          for await (const chunk of chunksOf(content)) {
            remote.close();
            yield chunk;
          }
        }
        stored.resolve(defaultStorage.write(file, { maxBytes: maxBytesIn(content), chunks: interrupted }));
        return stored.promise;
      }),
    );
    const sending = remote.write(`${directory}/a.safetensors`, [new Uint8Array(64 << 20)]);
    await Promise.all([assert.rejects(sending), assert.rejects(stored.promise)]);
    assert.deepEqual([readdirSync(directory), losses.length], [[], 1]);
  });
});

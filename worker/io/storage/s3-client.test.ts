import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { crc32 } from 'node:zlib';
import { S3Storage } from './s3.ts';
import { storageError } from './storage-error.ts';

describe('A bucket that behaves as AWS documents it @integration', () => {
  const file = 's3://bucket/file';
  const variable = 'AWS_REQUEST_CHECKSUM_CALCULATION';
  let lacksKms: boolean;
  let written: number;

  /** With Object Lock, each upload needs a checksum, and a multipart upload must list those of its parts. */
  async function answer(request: IncomingMessage, response: ServerResponse) {
    const body = await buffer(request);
    const query = new URL(request.url!, 'http://s3').searchParams;
    const refuse = (status: number, code: string, message: string) =>
      response.writeHead(status).end(`<Error><Code>${code}</Code><Message>${message}</Message></Error>`);
    if (request.method === 'GET') return response.end('<ListBucketResult></ListBucketResult>');
    if (request.method === 'DELETE') return response.end();
    if (lacksKms)
      return refuse(403, 'AccessDenied', 'User: trainer is not authorized to perform: kms:GenerateDataKey.');
    if (query.has('uploads')) {
      const algorithm = request.headers['x-amz-checksum-algorithm'];
      if (algorithm !== undefined) response.setHeader('x-amz-checksum-algorithm', algorithm);
      return response.end('<Result><UploadId>1</UploadId></Result>');
    }
    if (request.method === 'POST') {
      const count = (tag: string) => body.toString().split(`<${tag}>`).length;
      if (count('Part') !== count('ChecksumCRC32')) return refuse(400, 'InvalidRequest', 'A part has no checksum');
      return response.end('<Result><ETag>"object"</ETag></Result>');
    }
    const checksum = Buffer.alloc(4);
    checksum.writeUInt32BE(crc32(body));
    if (request.headers['x-amz-checksum-crc32'] !== checksum.toString('base64'))
      return refuse(400, 'InvalidRequest', 'A checksum header is required for requests with Object Lock parameters');
    written += body.length;
    return response.writeHead(200, { ETag: '"part"', 'x-amz-checksum-crc32': checksum.toString('base64') }).end();
  }

  const server = createServer((request, response) => void answer(request, response));
  before(() => once(server.listen(0, '127.0.0.1'), 'listening'));
  after(() => server.close().closeAllConnections());
  beforeEach(() => {
    lacksKms = false;
    written = 0;
  });
  afterEach(() => delete process.env[variable]);

  /** Writes an object in one request and one in three parts. As `AWS`, the client knows of no custom endpoint. */
  async function write(as: 'AWS' | 'a custom endpoint'): Promise<void> {
    const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    const address = as === 'AWS' ? { endpointProvider: () => ({ url: new URL(`${endpoint}/bucket`) }) } : { endpoint };
    const config = { ...address, region: 'us-east-1', credentials: { accessKeyId: 'test', secretAccessKey: 'test' } };
    const storage = new S3Storage({ timeoutMs: () => 60_000 }, config, { minPartBytes: 8, maxParts: 10 });
    for (const bytes of [4, 20])
      await storage.write(file, [Buffer.alloc(bytes, bytes)]).catch((cause: unknown) => {
        throw storageError('s3://bucket', 'store checkpoints', cause);
      });
  }

  it('gets checksums, which Object Lock needs', async () => {
    await write('AWS');
    assert.equal(written, 24);
    process.env[variable] = 'WHEN_REQUIRED';
    await assert.rejects(write('AWS'), /Object Lock/);
  });

  it("gets them behind a custom endpoint only with the SDK's variable, which the error advises", async () => {
    await assert.rejects(write('a custom endpoint'), /Object Lock parameters; set \w+=WHEN_SUPPORTED$/);
    process.env[variable] = 'WHEN_SUPPORTED';
    await write('a custom endpoint');
    assert.equal(written, 24);
  });

  it('names the KMS action that is missing', async () => {
    lacksKms = true;
    const message =
      /AccessDenied \(HTTP 403\): User: trainer .* kms:GenerateDataKey; grant kms:GenerateDataKey and kms:Decrypt/;
    await assert.rejects(write('AWS'), message);
  });
});

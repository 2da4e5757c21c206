import { once } from 'node:events';
import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { crc32 } from 'node:zlib';
import { S3Storage } from '../s3.ts';
import type { PartLimits } from '../s3-upload.ts';

interface Part {
  bytes: number;
  crc32: number;
}

/**
 * A server that accepts only writes, and checks the parts of an upload as Cloudflare R2 documents it: there are at
 * most 10,000, and all but the last have one size. It keeps only their sizes and checksums, so a file may be large.
 */
export class R2Server {
  /** The parts of each complete object, by its URL. An object that was written with one request has one part. */
  readonly objects = new Map<string, Part[]>();
  readonly #uploads: Part[][] = [];
  readonly #server = createServer((request, response) => {
    void this.#answer(request).then(
      (body) => response.writeHead(200, { ETag: '"part"' }).end(body),
      (error: Error) => response.writeHead(400).end(`<Error><Code>${error.message}</Code></Error>`),
    );
  });

  static async start(): Promise<R2Server> {
    const server = new R2Server();
    await once(server.#server.listen(0, '127.0.0.1'), 'listening');
    return server;
  }

  storage(limits?: PartLimits): S3Storage {
    const endpoint = `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
    const credentials = { accessKeyId: 'test', secretAccessKey: 'test' };
    return new S3Storage({ timeoutMs: () => 60_000 }, { endpoint, region: 'auto', credentials }, limits);
  }

  [Symbol.dispose](): void {
    this.#server.close().closeAllConnections();
  }

  async #answer(request: IncomingMessage): Promise<string> {
    const { pathname, searchParams: query } = new URL(request.url!, 'http://localhost');
    const body: Part = { bytes: 0, crc32: 0 };
    for await (const chunk of request as AsyncIterable<Buffer>) {
      body.bytes += chunk.length;
      body.crc32 = crc32(chunk, body.crc32);
    }
    if (request.method === 'GET') return '<ListBucketResult></ListBucketResult>';
    if (request.method === 'DELETE') return '';
    if (query.has('uploads')) return `<Result><UploadId>${this.#uploads.push([]) - 1}</UploadId></Result>`;
    const parts = query.has('uploadId') ? this.#uploads[Number(query.get('uploadId'))]! : [body];
    if (query.has('partNumber')) {
      const partNumber = Number(query.get('partNumber'));
      if (partNumber > 10_000) throw new Error('InvalidArgument');
      parts[partNumber - 1] = body;
      return '';
    }
    const partBytes = parts[0]!.bytes;
    const isUniform = parts.slice(0, -1).every(({ bytes }) => bytes === partBytes);
    if (!isUniform || parts.at(-1)!.bytes > partBytes) throw new Error('InvalidPart');
    this.objects.set(`s3:/${pathname}`, parts);
    return '<Result><ETag>"object"</ETag></Result>';
  }
}

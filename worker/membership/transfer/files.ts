import { once } from 'node:events';
import path from 'node:path';
import * as grpc from '@grpc/grpc-js';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { tlsChannel } from '../../communication/auth/mutual-tls.ts';
import { chunksOf, type FileAccess, maxBytesIn } from '../../io/storage/storage.ts';
import { codeOf } from '../../io/storage/storage-error.ts';
import { channelOptions } from '../channel.ts';
import { chunkBytes, stream } from '../coordinator.ts';
import {
  type Chunk,
  type FileRequest,
  type FileSize,
  FilesClient,
  type FilesServer,
  FilesService,
} from '../generated/control.ts';

/** The size limit of one read request. It is large enough for the header of a checkpoint. */
const maxReadBytes = 128 << 20;

interface ServedFiles {
  directory: string;
  attempt: number;
  storage: FileAccess;
  onRead?: (bytes: number) => void;
}

/**
 * Serves the safetensors files below `directory` to the other ranks of an attempt, with bounded memory.
 * @returns a function that removes the service
 */
export function serveFiles(server: grpc.Server, { directory, attempt, storage, onRead }: ServedFiles): () => void {
  const pathOf = (request: FileRequest) => {
    const isInside = path.relative(directory, request.path).split(path.sep)[0] !== '..';
    if (request.attempt === attempt && isInside && request.path.endsWith('.safetensors')) return request.path;
    throw new Error(`${request.path} is not a checkpoint file of attempt ${attempt}`);
  };
  const stat = async (request: FileRequest): Promise<FileSize> => {
    const entry = await storage.stat(pathOf(request));
    return { bytes: entry?.kind === 'file' ? entry.bytes : undefined };
  };
  const read = async (call: grpc.ServerWritableStream<FileRequest, Chunk>) => {
    const { offset, bytes } = call.request;
    if (bytes > maxReadBytes) throw new Error(`cannot read ${bytes} bytes at once`);
    const data = new Uint8Array(bytes);
    await stream(call, [data.subarray(0, await storage.read(pathOf(call.request), offset, data))]);
    call.end();
    onRead?.(bytes);
  };
  const write = async (call: AsyncIterable<FileRequest>): Promise<FileSize> => {
    const messages = call[Symbol.asyncIterator]();
    const first = (await messages.next()).value as FileRequest;
    // Check the length, so that a truncated file is never committed. Bytes are missing if the stream breaks, or if
    // `storage` retries the write after part of the stream was consumed.
    async function* chunks() {
      let bytes = 0;
      for (let next = await messages.next(); !next.done; next = await messages.next()) {
        bytes += next.value.data.length;
        yield next.value.data;
      }
      if (bytes !== first.bytes) throw new Error(`the write was interrupted after ${bytes} of ${first.bytes} bytes`);
    }
    await storage.write(pathOf(first), { maxBytes: first.bytes, chunks });
    return { bytes: first.bytes };
  };
  server.addService(FilesService, {
    stat: ({ request }, done) =>
      void stat(request).then(
        (size) => done(null, size),
        (error) => done(statusOf(error)),
      ),
    read: (call) => {
      call.on('error', () => {});
      read(call).catch((error: unknown) => call.emit('error', statusOf(error)));
    },
    write: (call, done) =>
      void write(call).then(
        (size) => done(null, size),
        (error) => done(statusOf(error)),
      ),
  } satisfies FilesServer);
  return () => server.removeService(FilesService);
}

/** Converts an error to a gRPC status. The client reads the error code, such as ENOSPC, from the start of `details`. */
function statusOf(error: unknown): Partial<grpc.StatusObject> {
  return { code: grpc.status.ABORTED, details: `${codeOf(error) ?? 'EIO'} ${(error as Error).message}` };
}

/** Accesses rank 0's files over a separate connection, so that heartbeats do not queue behind checkpoints. */
export class RemoteFiles implements FileAccess {
  readonly #client: FilesClient;
  readonly #attempt: number;
  readonly #onLost: (message: string) => void;
  readonly #calls = new Set<{ cancel: () => void }>();

  /**
   * @param address `ip:port` of rank 0
   * @param onLost called if an operation fails because the connection is lost, before the operation rejects
   */
  constructor(address: string, credentials: Credentials, attempt: number, onLost: (message: string) => void) {
    this.#client = new FilesClient(address, ...tlsChannel(credentials, channelOptions));
    this.#attempt = attempt;
    this.#onLost = onLost;
  }

  readonly stat: FileAccess['stat'] = async (file) => {
    const { promise, callback } = response();
    const { bytes } = await this.#run(this.#client.stat(this.#request({ path: file }), callback), promise);
    return bytes === undefined ? undefined : { kind: 'file', bytes, modifiedMs: 0 };
  };

  readonly read: FileAccess['read'] = (file, offset, target) => {
    const call = this.#client.read(this.#request({ path: file, offset, bytes: target.length }));
    const fill = async () => {
      let filled = 0;
      for await (const { data } of call as AsyncIterable<Chunk>) {
        target.set(data, filled);
        filled += data.length;
      }
      return filled;
    };
    return this.#run(call, fill());
  };

  /** Writes a file on rank 0. Do not modify or reuse the chunks of `content` until the returned promise resolves. */
  readonly write: FileAccess['write'] = async (file, content) => {
    const chunks = await Array.fromAsync(chunksOf(content));
    const { promise, callback } = response();
    const call = this.#client.write(callback);
    const send = async () => {
      call.write(this.#request({ path: file, bytes: maxBytesIn(chunks) }));
      for (const chunk of chunks) {
        for (let at = 0; at < chunk.length; at += chunkBytes)
          if (!call.write(this.#request({ data: chunk.subarray(at, at + chunkBytes) }))) await once(call, 'drain');
      }
      call.end();
    };
    // Ignore errors from sending, because `promise` also rejects if the call fails.
    send().catch(() => {});
    await this.#run(call, promise);
  };

  close(): void {
    for (const call of this.#calls) call.cancel();
    this.#client.close();
  }

  #request(fields: Partial<FileRequest>): FileRequest {
    return { attempt: this.#attempt, path: '', offset: 0, bytes: 0, data: new Uint8Array(), ...fields };
  }

  async #run<T>(call: { cancel: () => void }, result: Promise<T>): Promise<T> {
    this.#calls.add(call);
    try {
      return await result;
    } catch (cause) {
      const { code, details, message } = cause as grpc.ServiceError;
      if (code !== grpc.status.ABORTED) this.#onLost(message);
      const [, errorCode, text = message] = (code === grpc.status.ABORTED && /^(\S+) (.*)$/s.exec(details)) || [];
      throw Object.assign(new Error(`${text} (on rank 0)`), { code: errorCode });
    } finally {
      this.#calls.delete(call);
    }
  }
}

function response() {
  const { promise, resolve, reject } = Promise.withResolvers<FileSize>();
  return { promise, callback: (error: Error | null, size: FileSize) => (error ? reject(error) : resolve(size)) };
}

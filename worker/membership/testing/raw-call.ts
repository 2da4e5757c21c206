import type { ClientHttp2Session } from 'node:http2';

/** Sends arbitrary bytes as a gRPC request. Resolves to the `grpc-status`, or '' if there is none. */
export function rawCall(session: ClientHttp2Session, path: string, body: Buffer): Promise<string> {
  return new Promise<string>((resolve) => {
    const headers = { ':method': 'POST', ':path': path, 'content-type': 'application/grpc', te: 'trailers' };
    const stream = session.request(headers);
    let status = '';
    const note = (h: Record<string, unknown>) => {
      status = typeof h['grpc-status'] === 'string' ? h['grpc-status'] : status;
    };
    stream
      .on('response', note)
      .on('trailers', note)
      .on('error', () => {});
    stream.on('close', () => resolve(status)).on('end', () => stream.close());
    stream.resume();
    stream.write(body);
  });
}

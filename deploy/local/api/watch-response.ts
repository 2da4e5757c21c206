import type { Call } from './call.ts';
import type { View } from './kinds/negotiation.ts';
import { watchDocument } from './represent.ts';
import { planWatch, startWatch, type WatchLine, type WatchSink } from './watch/watch.ts';

/** Serialized events, so that each is serialized once for all watches. */
const lines = {
  ADDED: new WeakMap<object, Buffer>(),
  MODIFIED: new WeakMap<object, Buffer>(),
  DELETED: new WeakMap<object, Buffer>(),
};

/** Flushes the headers, then streams newline-delimited JSON events until either side closes. */
export function serveWatch(call: Call, view: View): void {
  const { backend, target, query, response } = call;
  const plan = planWatch(target, query);
  response.writeHead(200, {
    'Content-Type': 'application/json',
    'Cache-Control': 'no-cache, private',
    'Transfer-Encoding': 'chunked',
  });
  response.flushHeaders();
  let first = true;
  const sink: WatchSink = {
    write(line) {
      if (line.type !== 'ERROR' && line.type !== 'BOOKMARK' && view.form === 'plain')
        return response.write(plainLine(line));
      const document = watchDocument({ ...view, now: backend.now() }, line, first);
      if (line.type !== 'ERROR' && line.type !== 'BOOKMARK') first = false;
      return response.write(`${JSON.stringify(document)}\n`);
    },
    // Drop the connection if the client is not reading, since a graceful close would never complete.
    end: () => void (response.writableNeedDrain ? response.destroy() : response.end()),
  };
  const watch = startWatch(backend, target, plan, sink, call.bookmarkMs);
  response.on('drain', watch.resume);
  response.once('close', watch.stop);
}

function plainLine({ type, object }: WatchLine & { type: keyof typeof lines }): Buffer {
  let bytes = lines[type].get(object);
  if (bytes === undefined) {
    bytes = Buffer.from(`${JSON.stringify({ type, object })}\n`);
    lines[type].set(object, bytes);
  }
  return bytes;
}

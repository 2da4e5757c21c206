import type { Call } from './call.ts';
import type { View } from './describe/table.ts';
import { watchDocument } from './represent.ts';
import { planWatch, startWatch, type WatchSink } from './watch/watch.ts';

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

import { type Backend, storeKey, typeOfKey } from './backend.ts';

/** Beyond this count, the oldest events are deleted. */
const maxEvents = 5000;
const sweepMs = 30_000;

/** Periodically deletes expired and excess events. Returns a function that stops the timer. */
export function expireEvents(backend: Backend, ttlMs: number): () => void {
  const type = typeOfKey(backend, 'events');
  if (type === undefined) return () => {};
  const sweep = (): void => {
    const key = storeKey(type);
    const events = backend.store.list(key).map((event) => {
      return { event, bornMs: Date.parse(event.metadata.creationTimestamp ?? '') };
    });
    const limit = backend.now().getTime() - ttlMs;
    events
      .sort((a, b) => b.bornMs - a.bornMs)
      .forEach(({ event, bornMs }, index) => {
        if (index >= maxEvents || bornMs < limit) backend.store.remove(key, event);
      });
  };
  const timer = setInterval(sweep, Math.min(sweepMs, ttlMs));
  timer.unref();
  return () => clearInterval(timer);
}

import { timestamp } from '@hayate/crds/object-meta.ts';
import type { KubeClient } from './client.ts';
import type { Clock } from './clock.ts';
import { type CoreEvent, eventResource } from './core.ts';
import type { KubeObject } from './object.ts';

export interface EventContent {
  type: 'Normal' | 'Warning';
  reason: string;
  message: string;
}

export interface RecorderOptions {
  client: Pick<KubeClient, 'create' | 'mergePatch'>;
  clock: Clock;
  component: string;
  onError: (error: unknown) => void;
}

interface CachedEvent {
  name: string;
  count: number;
  sentMs: number;
}

const cacheSize = 1024;
/** Minimum interval between updates of a repeated event. */
const repeatMs = 10_000;
const maxMessageLength = 1024;

/**
 * Writes core/v1 Events. A repeated event increments the count of the existing one. If a write fails, `onError` is
 * called and the event is dropped.
 */
export class EventRecorder {
  readonly #options: RecorderOptions;
  readonly #known = new Map<string, CachedEvent>();
  #serial = 0;

  constructor(options: RecorderOptions) {
    this.#options = options;
  }

  async record(object: KubeObject, content: EventContent): Promise<void> {
    const { clock, client } = this.#options;
    const { uid = '', namespace = 'default' } = object.metadata;
    const key = JSON.stringify([uid, content.type, content.reason, content.message.slice(0, maxMessageLength)]);
    const nowMs = clock.nowMs();
    const sentMs = clock.monotonicMs();
    const known = this.#known.get(key);
    try {
      if (known === undefined) {
        const event = this.#event(object, content, nowMs);
        this.#remember(key, { name: event.metadata.name, count: 1, sentMs });
        await client.create(eventResource, event);
        return;
      }
      this.#remember(key, { ...known, count: known.count + 1 });
      if (sentMs - known.sentMs < repeatMs) return;
      this.#remember(key, { name: known.name, count: known.count + 1, sentMs });
      const patch = { count: known.count + 1, lastTimestamp: timestamp(nowMs) };
      await client.mergePatch(eventResource, namespace, known.name, patch);
    } catch (error) {
      this.#known.delete(key);
      this.#options.onError(error);
    }
  }

  #remember(key: string, value: CachedEvent): void {
    this.#known.delete(key);
    this.#known.set(key, value);
    if (this.#known.size <= cacheSize) return;
    for (const oldest of this.#known.keys()) {
      this.#known.delete(oldest);
      return;
    }
  }

  #event(object: KubeObject, content: EventContent, nowMs: number): CoreEvent {
    const { name, namespace = 'default', uid = '' } = object.metadata;
    const time = timestamp(nowMs);
    this.#serial += 1;
    return {
      apiVersion: 'v1',
      kind: 'Event',
      metadata: { name: `${name}.${nowMs.toString(16)}${this.#serial.toString(16).padStart(4, '0')}`, namespace },
      involvedObject: { apiVersion: object.apiVersion ?? '', kind: object.kind ?? '', namespace, name, uid },
      ...content,
      message: content.message.slice(0, maxMessageLength),
      count: 1,
      firstTimestamp: time,
      lastTimestamp: time,
      source: { component: this.#options.component },
      reportingComponent: this.#options.component,
      reportingInstance: this.#options.component,
    };
  }
}

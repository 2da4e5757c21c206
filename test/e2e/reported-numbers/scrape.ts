/** Reads the numbers that running workers report: their metrics and their TensorBoard logs. */
import assert from 'node:assert/strict';
import { globSync, readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { Event } from '../../../worker/rank/tensorboard/generated/event.ts';
import { outputs } from '../outcomes.ts';
import type { WorkerProcess } from '../worker-group.ts';

interface Series {
  name: string;
  labels: Record<string, string>;
  value: number;
}

/** The metrics of all ranks at one moment. */
export class Scrape {
  /** All metrics that the workers declare, even if they have no value. */
  readonly names: string[];
  readonly #series: Series[];

  constructor(text: string) {
    this.names = [...new Set([...text.matchAll(/^# TYPE (\w+)/gm)].map(([, name]) => name!))];
    this.#series = [...text.matchAll(/^(\w+)\{(.*)\} (\S+)$/gm)].map(([, name, labels, value]) => ({
      name: name!,
      labels: Object.fromEntries([...labels!.matchAll(/(\w+)="(.*?)"/g)].map(([, key, each]) => [key!, each!])),
      value: Number(value),
    }));
  }

  /** The values of all series with this name and these labels, in the order of the ranks. */
  values(name: string, labels: Record<string, string | number> = {}): number[] {
    const hasLabels = (series: Series) =>
      Object.entries(labels).every(([key, value]) => series.labels[key] === String(value));
    return this.#series
      .filter((series) => series.name === name && hasLabels(series))
      .sort((a, b) => Number(a.labels['rank']) - Number(b.labels['rank']))
      .map(({ value }) => value);
  }

  sum(name: string, labels: Record<string, string | number> = {}): number {
    return this.values(name, labels).reduce((sum, value) => sum + value, 0);
  }
}

/** Scrapes all workers until `isWanted` accepts the result. Fails with the workers' output if one of them exits. */
export async function scrapeUntil(workers: WorkerProcess[], isWanted: (scrape: Scrape) => boolean): Promise<Scrape> {
  let hasExited = false;
  void Promise.race(workers.map(({ ended }) => ended)).then(() => (hasExited = true));
  for (; ; await sleep(50)) {
    assert.ok(!hasExited, outputs(workers));
    // A worker refuses connections until it has started.
    const pages = await Promise.all(workers.map((worker) => worker.get('/metrics').catch(() => ({ text: '' }))));
    const scrape = new Scrape(pages.map(({ text }) => text).join('\n'));
    if (isWanted(scrape)) return scrape;
  }
}

/** Returns the values of a TensorBoard tag by step, from all event files in `directory`. */
export function tensorBoardCurve(directory: string, tag: string): Map<number, number> {
  const curve = new Map<number, number>();
  for (const file of globSync(`${directory}/events.out.*`).sort()) {
    const bytes = readFileSync(file);
    // A record has a length of 8 bytes, a checksum of 4 bytes, the event, and another checksum.
    for (let at = 0; at < bytes.length; ) {
      const length = Number(bytes.readBigUInt64LE(at));
      const { step, summary } = Event.decode(bytes.subarray(at + 12, at + 12 + length));
      const scalar = summary?.value.find((each) => each.tag === tag);
      if (scalar !== undefined) curve.set(step, scalar.simpleValue!);
      at += length + 16;
    }
  }
  return curve;
}

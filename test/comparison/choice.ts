import { generator } from '../../worker/engine/random.ts';

/** Seeded random choices. */
export class Choice {
  readonly #random: () => number;

  constructor(...seeds: readonly number[]) {
    this.#random = generator(...seeds);
  }

  chance(probability: number): boolean {
    return this.#random() < probability;
  }

  /** Picks an option uniformly. */
  of<T>(options: readonly T[]): T {
    return options[Math.floor(this.#random() * options.length)] as T;
  }

  /** Picks a key with probability proportional to its weight. */
  weighted<T extends string>(weights: Readonly<Record<T, number>>): T {
    const entries = Object.entries(weights) as [T, number][];
    let left = this.#random() * entries.reduce((sum, [, weight]) => sum + weight, 0);
    for (const [name, weight] of entries) {
      left -= weight;
      if (left < 0) return name;
    }
    return (entries[0] as [T, number])[0];
  }

  /** Includes each setting independently with the given probability. */
  some(probability: number, settings: Readonly<Record<string, () => unknown>>): Record<string, unknown> {
    const names = Object.keys(settings).filter(() => this.chance(probability));
    return Object.fromEntries(names.map((name) => [name, settings[name]?.()]));
  }
}

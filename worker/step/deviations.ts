import type { DeviceMemory } from '../engine/engine.ts';
import type { Graph } from '../graph/graph.ts';
import { describeEvent } from '../memory/explain.ts';
import type { Ledger } from '../memory/ledger.ts';

export interface MemoryStats {
  peakBytes: number;
  device: DeviceMemory | undefined;
}

/**
 * A warning is logged only if the measured peak of device memory exceeds the planned peak by both of these margins. A
 * smaller excess is normal allocator overhead.
 */
const slack = { share: 0.1, bytes: 64 * 2 ** 20 };

type Kind = 'ledger' | 'device';

/** Warns once about each kind of mismatch between planned and measured memory. */
export class Deviations {
  readonly #graph: Graph;
  readonly #peakBytes: number;
  readonly #ledger: Ledger;
  readonly #reported = new Set<Kind>();

  constructor(graph: Graph, peakBytes: number, ledger: Ledger) {
    this.#graph = graph;
    this.#peakBytes = peakBytes;
    this.#ledger = ledger;
  }

  /** Returns a warning if measured memory differs from the plan in a way that has not been reported yet. */
  warning({ peakBytes, device }: MemoryStats): string | undefined {
    const found = new Map<Kind, string | undefined>([
      ['ledger', this.#ledgerDeviation(peakBytes)],
      ['device', device && this.#deviceDeviation(device.peak)],
    ]);
    const messages: string[] = [];
    for (const [kind, message] of found) {
      if (message === undefined || this.#reported.has(kind)) continue;
      this.#reported.add(kind);
      messages.push(`memory: ${message}`);
    }
    return messages.length === 0 ? undefined : messages.join('; ');
  }

  #ledgerDeviation(peakBytes: number): string | undefined {
    const { deviation } = this.#ledger;
    if (deviation !== undefined) {
      const { event, predictedBytes, measuredBytes } = deviation;
      const where = describeEvent(this.#graph, event);
      return `${measuredBytes} bytes live after ${where}, but the plan predicts ${predictedBytes}`;
    }
    const planned = this.#peakBytes;
    return peakBytes > planned ? `a peak of ${peakBytes} bytes, but the plan predicts ${planned}` : undefined;
  }

  #deviceDeviation(peakBytes: number): string | undefined {
    const planned = this.#peakBytes;
    const beyond = peakBytes - planned;
    if (beyond <= slack.bytes || beyond <= slack.share * planned) return undefined;
    return (
      `the device's allocator held ${peakBytes} bytes at its peak, ${Math.round((100 * beyond) / planned)} % more than ` +
      `the plan's ${planned}, most likely for library temporaries; leave that much headroom`
    );
  }
}

import type { ComparisonResult } from './compare.ts';
import type { LayerSpec, TestCase } from './test-case.ts';

/** Entries of tf.layers that are aliases or not standalone layers. */
const others = /^([A-Z].*|input|inputLayer|avgPool.*|(global)?[mM]axPool\dd)$/;

/** Counts comparison results and tracks which layer kinds were covered. */
export class Tally {
  readonly #counts = new Map<string, number>();
  readonly #compared = new Set<string>();

  add({ layers }: TestCase, result: ComparisonResult): void {
    const why = 'why' in result ? `: ${withoutNames(result.why)}` : '';
    const label = `${result.kind}${why}`;
    this.#counts.set(label, (this.#counts.get(label) ?? 0) + 1);
    if (result.kind === 'equal') for (const kind of kindsOf(layers)) this.#compared.add(kind);
  }

  /** Returns the kinds in `tf.layers` that no successful comparison covered. */
  neverCompared(tfLayers: object): string[] {
    return Object.keys(tfLayers).filter((kind) => !others.test(kind) && !this.#compared.has(kind));
  }

  /** Most frequent first. */
  lines(): string[] {
    const sorted = [...this.#counts].sort(([, a], [, b]) => b - a);
    return sorted.map(([label, count]) => `${String(count).padStart(6)}  ${label}`);
  }
}

/** Strips layer names and shapes so that equivalent messages are counted together. */
function withoutNames(message: string): string {
  return message.replace(/ \(layer \d+, \w+\)/g, '').replace(/\[[\d, ]*\]/g, '[…]');
}

function kindsOf(layers: readonly LayerSpec[]): string[] {
  return layers.flatMap(({ kind, config, branches = [] }) => {
    const inner = [config['layer'], config['cell'], config['cells']].flat().filter((each) => each !== undefined);
    return [kind, ...kindsOf(inner as LayerSpec[]), ...branches.flatMap(kindsOf)];
  });
}

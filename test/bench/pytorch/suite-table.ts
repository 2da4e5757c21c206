import type { Compilation } from '../train/compilation.ts';

/** The fields read from a result of `bench train` or train.py. */
export interface SuiteResult {
  model: string;
  batch: number;
  /** Only PyTorch has modes. */
  mode?: 'eager' | 'compile' | 'graphs';
  checkpointing?: boolean;
  trainableParameters: number;
  windowSeconds: number;
  predictedPeakBytes: number | null;
  allocatorPeakBytes: number | null;
  allocatorReservedBytes: number | null;
  compilation?: Compilation;
}

type OptionalNumber = number | null | undefined;

const ratio = (a: OptionalNumber, b: OptionalNumber, digits = 2) => (a && b ? (a / b).toFixed(digits) : '-');
const ms = (result: SuiteResult | undefined) => ratio(result?.windowSeconds, 1e-3);
const mib = (bytes: OptionalNumber) => ratio(bytes, 2 ** 20, 0);

export function describeResult(result: SuiteResult): string {
  const { model, mode, allocatorPeakBytes: peak, allocatorReservedBytes: reserved, predictedPeakBytes } = result;
  const memory = `MiB: ${mib(peak)} peak, ${mib(reserved)} reserved, ${mib(predictedPeakBytes)} predicted`;
  return `${model} ${mode ? `pytorch ${mode}` : 'hayate'}${result.checkpointing ? ' with checkpointing' : ''}: ${ms(result)} ms; ${memory}`;
}

const header = [
  'model, batch',
  'Hayate ms',
  'eager',
  'compile',
  'graphs',
  'time ratio',
  'Hayate MiB',
  'predicted',
  'PyTorch MiB',
  'memory ratio',
  'XLA compilation',
];

/** A Markdown table with one row per model, followed by a warning for each pair of models that differ in size. */
export function suiteTable(results: readonly SuiteResult[]): string {
  const models = [...Map.groupBy(results, ({ model, batch }) => `${model}, ${batch}`)];
  const rows = [header, header.map(() => '---'), ...models.map(([name, group]) => [name, ...cellsOf(group)])];
  const widths = header.map((_, column) => Math.max(...rows.map((row) => row[column]?.length ?? 0)));
  const warnings = models.flatMap(([name, group]) => {
    const counts = [...new Set(group.map(({ trainableParameters }) => trainableParameters))];
    return counts.length === 1 ? [] : [`\n${name} is not comparable: ${counts.join(' and ')} parameters`];
  });
  const lines = rows.map((row) => `| ${row.map((cell, column) => cell.padEnd(widths[column] ?? 0)).join(' | ')} |`);
  return [...lines, ...warnings].join('\n');
}

function cellsOf(group: readonly SuiteResult[]): string[] {
  const [ours, eager, compiled, graphs] = [undefined, 'eager', 'compile', 'graphs'].map((name) =>
    group.find(({ mode }) => mode === name),
  );
  const [fastest] = group.filter(({ mode }) => mode).sort((a, b) => a.windowSeconds - b.windowSeconds);
  const theirBytes = (compiled ?? eager)?.allocatorPeakBytes;
  const { compilation } = ours ?? {};
  return [
    ...[ours, eager, compiled, graphs].map(ms),
    ratio(ours?.windowSeconds, fastest?.windowSeconds),
    ...[ours?.allocatorPeakBytes, ours?.predictedPeakBytes, theirBytes].map(mib),
    ratio(ours?.allocatorPeakBytes, theirBytes),
    compilation ? `${compilation.seconds.toFixed(1)} s, ${compilation.cached}/${compilation.executables} cached` : '-',
  ];
}

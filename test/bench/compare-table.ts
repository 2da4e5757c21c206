import type { Comparison, Run } from './compare-results.ts';

export interface Table {
  title: string;
  head: readonly string[];
  rows: readonly (readonly string[])[];
}

const none = '-';

/** Default image height and width, which the table omits. */
const defaultSize = 224;

/** Step times in milliseconds and their ratios. */
export function timeTable(comparisons: readonly Comparison[]): Table {
  const head = ['ours', 'PyTorch', 'ours / PyTorch', 'PyTorch fused', 'ours / fused', 'stock', 'stock / ours'];
  return {
    title: 'Step time, ms (fastest layout per framework)',
    head: [...named.head, ...head],
    rows: comparisons.map((comparison) => {
      const { ours, pytorch, pytorchFused, stock } = comparison;
      return [
        ...named.row(comparison),
        milliseconds(ours),
        milliseconds(pytorch),
        ratio(ours?.seconds, pytorch?.seconds),
        milliseconds(pytorchFused),
        ratio(ours?.seconds, pytorchFused?.seconds),
        milliseconds(stock),
        ratio(stock?.seconds, ours?.seconds),
      ];
    }),
  };
}

/** Peak device memory in MiB, compared with the plan's prediction and with the other frameworks. */
export function memoryTable(comparisons: readonly Comparison[]): Table {
  const head = ['plan', 'ours', 'ours / plan', 'PyTorch', 'ours / PyTorch', 'stock', 'stock / ours'];
  return {
    title: 'Peak memory, MiB (ours and stock: the run above; PyTorch: the lowest of its runs)',
    head: [...named.head, ...head],
    rows: comparisons.map((comparison) => {
      const { ours, pytorchPeakBytes, stock } = comparison;
      return [
        ...named.row(comparison),
        mebibytes(ours?.predictedBytes),
        mebibytes(ours?.peakBytes),
        ratio(ours?.peakBytes, ours?.predictedBytes),
        mebibytes(pytorchPeakBytes),
        ratio(ours?.peakBytes, pytorchPeakBytes),
        mebibytes(stock?.peakBytes),
        ratio(stock?.peakBytes, ours?.peakBytes),
      ];
    }),
  };
}

/** The notes of all comparisons, each with its model, batch and precision. */
export function notesOf(comparisons: readonly Comparison[]): string[] {
  return comparisons.flatMap((comparison) =>
    comparison.notes.map((note) => `${named.row(comparison).join(' ')}: ${note}`),
  );
}

/** Formats a table as aligned columns for a terminal. */
export function textOf({ title, head, rows }: Table): string {
  const widths = widthsOf([head, ...rows]);
  const lines = [head, ...rows].map((cells) =>
    cells.map((cell, at) => (at === 0 ? cell.padEnd(widths[at] as number) : cell.padStart(widths[at] as number))),
  );
  return [title, ...lines.map((cells) => cells.join('  ').trimEnd())].join('\n');
}

export function markdownOf({ title, head, rows }: Table): string {
  const widths = widthsOf([head, ...rows]);
  const line = (cells: readonly string[]) =>
    `| ${cells.map((cell, at) => cell.padEnd(widths[at] as number)).join(' | ')} |`;
  const rule = widths.map((width) => '-'.repeat(width));
  return [`${title}:`, '', line(head), line(rule), ...rows.map(line)].join('\n');
}

function widthsOf(lines: readonly (readonly string[])[]): number[] {
  const [head] = lines as [readonly string[]];
  return head.map((_, at) => Math.max(3, ...lines.map((cells) => cells[at]?.length ?? 0)));
}

const named = {
  head: ['model', 'batch', 'precision'],
  row: ({ model, batch, imageSize = defaultSize, precision, device }: Comparison) => [
    imageSize === defaultSize ? model : `${model} ${imageSize} px`,
    String(batch),
    device === 'cpu' ? `${precision}, CPU` : precision,
  ],
};

function milliseconds(run: Run | undefined): string {
  if (run === undefined) return none;
  const time = digits(1000 * run.seconds);
  return run.layout === undefined ? time : `${time} ${run.layout}`;
}

function mebibytes(bytes: number | undefined): string {
  return bytes === undefined ? none : (bytes / 2 ** 20).toFixed(1);
}

function ratio(a: number | undefined, b: number | undefined): string {
  return a === undefined || b === undefined ? none : digits(a / b);
}

/** Formats with three significant digits, or as an integer from 100 up. */
function digits(value: number): string {
  return value >= 100 ? value.toFixed(0) : value.toPrecision(3);
}

/** Builds the table of a panel from its query results, with Grafana's own transformations. */
import { createRequire } from 'node:module';
import type { Panel } from './expressions.ts';
import type { Series } from './prometheus.ts';

type Cell = string | number | null | undefined;

export interface Table {
  columns: string[];
  rows: Cell[][];
}

interface Field {
  name: string;
  type: 'time' | 'string' | 'number';
  config: object;
  values: Cell[];
}

interface DataFrame {
  refId: string;
  fields: Field[];
  length: number;
}

/** The part of `@grafana/data` that is used here. The package's own types need those of a browser and of React. */
interface GrafanaData {
  standardTransformers: Record<string, { id: string }>;
  standardTransformersRegistry: { setInit(items: () => object[]): void; getIfExists(id: string): object | undefined };
  transformDataFrame(
    transformations: readonly object[],
    frames: DataFrame[],
  ): { forEach(onResult: (frames: DataFrame[]) => void): Promise<void> };
  getFieldDisplayName(field: Field, frame: DataFrame): string;
}

// Node cannot import the ES modules of @grafana/data, which are written for a bundler.
const require = createRequire(import.meta.url);
let grafana: GrafanaData | undefined;

export const grafanaMissing = '@grafana/data is not installed; run npm install --include=dev --no-save';

/** `npm ci` leaves out `@grafana/data`, because it is a development dependency. */
export function hasGrafana(): boolean {
  try {
    require.resolve('@grafana/data');
    return true;
  } catch {
    return false;
  }
}

/** The first call blocks the event loop for seconds. */
export function loadGrafana(): GrafanaData {
  if (grafana !== undefined) return grafana;
  if (!hasGrafana()) throw new Error(grafanaMissing);
  const data = require('@grafana/data') as GrafanaData;
  // Grafana's application fills this registry when it starts. The package lists some transformers under two names.
  const transformers = [...new Set(Object.values(data.standardTransformers))];
  data.standardTransformersRegistry.setInit(() =>
    transformers.map((transformer) => ({ id: transformer.id, transformation: () => transformer })),
  );
  grafana = data;
  return data;
}

/**
 * Returns the table that Grafana shows in `panel`. Throws if Grafana does not know a transformation, or if the
 * transformations leave several tables.
 * @param results one list of series for each of the panel's instant queries
 */
export async function tableOf(panel: Panel, results: readonly Series[][]): Promise<Table> {
  const data = loadGrafana();
  const { title, transformations = [] } = panel;
  // Grafana itself skips an unknown transformation without an error.
  const unknown = transformations.find(({ id }) => data.standardTransformersRegistry.getIfExists(id) === undefined);
  if (unknown !== undefined) throw new Error(`${title}: Grafana has no transformation "${unknown.id}"`);

  let frames = results.map((series, query) => frameOf(series, query, results.length));
  // The transformations read a property of `window`. Other libraries would take a lasting `window` for a browser.
  Reflect.set(globalThis, 'window', {});
  try {
    await data.transformDataFrame(transformations, frames).forEach((transformed) => (frames = transformed));
  } finally {
    Reflect.deleteProperty(globalThis, 'window');
  }

  const [frame] = frames;
  if (frame === undefined || frames.length > 1) throw new Error(`${title} has ${frames.length} tables instead of one`);
  return {
    columns: frame.fields.map((field) => data.getFieldDisplayName(field, frame)),
    rows: Array.from({ length: frame.length }, (_, row) => frame.fields.map(({ values }) => values[row])),
  };
}

/**
 * Converts a query's result as Grafana's Prometheus data source does for the format `table`: the time, a column for
 * each label, and the value. That data source is not part of `@grafana/data`.
 */
function frameOf(series: readonly Series[], query: number, queryCount: number): DataFrame {
  const refId = String.fromCharCode('A'.charCodeAt(0) + query);
  const labels = new Set(series.flatMap(({ metric }) => Object.keys(metric).sort()));
  const column = (name: string, type: Field['type'], cellOf: (each: Series) => Cell): Field => ({
    name,
    type,
    config: {},
    values: series.map(cellOf),
  });
  const fields = [
    // Grafana evaluates all queries of a panel at the same time.
    column('Time', 'time', () => 0),
    ...Array.from(labels, (label) => column(label, 'string', ({ metric }) => metric[label] ?? '')),
    column(queryCount > 1 ? `Value #${refId}` : 'Value', 'number', ({ value }) => Number(value?.[1])),
  ];
  return { refId, fields, length: series.length };
}

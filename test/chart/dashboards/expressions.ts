import { globSync, readFileSync } from 'node:fs';
import path from 'node:path';

const root = path.resolve(import.meta.dirname, '../../..');

/** The fields of a panel in Grafana's JSON that are used here. */
export interface Panel {
  type: string;
  title: string;
  description: string;
  targets: { expr: string; legendFormat?: string; instant?: boolean }[];
  gridPos: { x: number; y: number; w: number; h: number };
  options: Record<string, unknown>;
  fieldConfig: {
    defaults: {
      unit?: string;
      decimals?: number;
      max?: number;
      noValue?: string;
      thresholds?: { steps: { value: number | null; color: string }[] };
      mappings?: { options: Record<string, { text: string; color?: string }> }[];
      custom?: { stacking?: { mode: string } };
    };
    overrides: { matcher: { options: string }; properties: { id: string; value: unknown }[] }[];
  };
  transformations?: { id: string; options: Record<string, unknown> }[];
}

export interface Dashboard {
  title: string;
  uid: string;
  panels: Panel[];
  templating: { list: { name: string; query: string; includeAll: boolean }[] };
  annotations: { list?: { name: string; expr: string }[] };
}

/** The chart's dashboards, keyed by file name. */
export function dashboards(): Map<string, Dashboard> {
  const files = globSync('charts/hayate/dashboards/*.json', { cwd: root }).sort();
  return new Map(
    files.map((file) => [
      path.basename(file, '.json'),
      JSON.parse(readFileSync(path.join(root, file), 'utf8')) as Dashboard,
    ]),
  );
}

/** Dashboard variables and time range. Multi-value namespace variables are set to All. */
export interface Selection {
  namespace: string;
  job: string;
  from: number;
  to: number;
}

/** Interpolates Grafana variables into a query. Throws on an unknown variable. */
export function interpolate(
  expression: string,
  { templating }: Dashboard,
  { namespace, job, from, to }: Selection,
  intervalSeconds: number,
): string {
  const isMany = templating.list.some(({ name, includeAll }) => name === 'namespace' && includeAll);
  const values: Record<string, string> = {
    '${__from:date:seconds}': String(from),
    '${__from}': String(from * 1000),
    $__range: `${to - from}s`,
    $__rate_interval: `${intervalSeconds}s`,
    $namespace: isMany ? '.*' : namespace,
    $job: job,
  };
  const filled = Object.entries(values).reduce((text, [name, value]) => text.replaceAll(name, value), expression);
  if (filled.includes('$')) throw new Error(`an unknown variable is left in the query: ${filled}`);
  return filled;
}

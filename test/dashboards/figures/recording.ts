import type { Panel } from '../expressions.ts';
import type { Series } from '../prometheus.ts';

/** A dashboard with what Prometheus answered to it. */
export interface Recording {
  title: string;
  /** What was chosen at its top. */
  chosen: string;
  /** Seconds since 1970. */
  from: number;
  to: number;
  /** `answers`: one list of series for each of the panel's queries. */
  panels: { panel: Panel; answers: Series[][] }[];
  /** Seconds since 1970 of what is marked in all panels over time. */
  events: number[];
}

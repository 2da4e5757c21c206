/** Parses the reports that the ranks of a job write at its end. */
import { type FinalReport, finalReport } from '@hayate/crds/worker-report.ts';

export interface FinalReports {
  /** The readable reports, sorted by rank. */
  ranks: FinalReport[];
  /** A message for each report that could not be read, which says where the report is and what is wrong. */
  unreadable: string[];
}

export type ReportReading = { report: FinalReport } | { problem: string };

/**
 * @param source names the report in a message, such as the path of its file
 * @param read returns the report's JSON value, or throws
 */
export function readFinalReport(source: string, read: () => unknown): ReportReading {
  try {
    const parsed = finalReport.safeParse(read());
    if (parsed.success) return { report: parsed.data };
    const issues = parsed.error.issues.map(({ path, message }) => [path.join('.'), message].filter(Boolean).join(': '));
    const advice = 'check that the CLI and the workers have the same version';
    return { problem: `cannot read ${source}: ${issues.join('; ')}; ${advice}` };
  } catch (error) {
    return { problem: `cannot read ${source}: ${(error as Error).message}` };
  }
}

export function collectReports(readings: readonly ReportReading[]): FinalReports {
  const ranks = readings.flatMap((reading) => ('report' in reading ? [reading.report] : []));
  const unreadable = readings.flatMap((reading) => ('problem' in reading ? [reading.problem] : []));
  return { ranks: ranks.sort((a, b) => a.rank - b.rank), unreadable };
}

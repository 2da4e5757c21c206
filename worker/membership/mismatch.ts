import { rankNames } from '../format.ts';
import type { Introduction } from './generated/control.ts';

export interface Mismatch {
  /** The first rank that differs from rank 0. */
  blamedRank: number;
  message: string;
}

/** Why ranks cannot exchange gradients, from their introductions in the order of ranks; undefined if they can. */
export function mismatch(all: readonly Introduction[]): Mismatch | undefined {
  const devices = all.map(({ device }) => device);
  const libraries = all.map(({ library }) => library);
  if (libraries.includes('') && libraries.some((library) => library !== '')) {
    return difference('compute on different devices', devices, 'ask for a GPU for every worker, or for none');
  }
  const advice = 'choose one kind by a nodeSelector in workers.template, such as nvidia.com/gpu.product';
  const problems = [
    difference('compute on different GPUs', devices, advice),
    difference('have different libraries', libraries, 'run one worker image in all pods'),
  ].filter((problem) => problem !== undefined);
  return problems[0] && { ...problems[0], message: problems.map(({ message }) => message).join('; ') };
}

/** @param has the value of each rank */
function difference(what: string, has: readonly string[], advice: string): Mismatch | undefined {
  const blamedRank = has.findIndex((one) => one !== has[0]);
  if (blamedRank < 0) return undefined;
  const groups = [...Map.groupBy(has.keys(), (rank) => has[rank])].map(([one, ranks]) => `${one}: ${rankNames(ranks)}`);
  return { blamedRank, message: `the ranks ${what} (${groups.join('; ')}); ${advice}` };
}

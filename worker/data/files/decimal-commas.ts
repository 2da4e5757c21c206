import { ProgramError } from '../../errors/program-error.ts';

type Separator = 'point' | 'comma';

/** An example of each way in which a file with semicolons writes the numbers of one column. */
export interface NumberSpellings {
  file: string;
  column: string;
  /** A whole number with three digits, such as `814`. */
  hundreds?: string;
  /** Numbers such as `1.200`, whose separator may stand for thousands. */
  unclear: Partial<Record<Separator, string>>;
  /** Numbers such as `919,5`, whose separator can only stand for decimals. */
  decimal: Partial<Record<Separator, string>>;
}

/** Replaces the decimal comma in a row's cell, and notes in `spellings` how the number was written. */
export function convertNumber(row: Record<string, string>, spellings: NumberSpellings): void {
  const cell = row[spellings.column]?.trim() ?? '';
  if (/^[-+]?\d{3}$/.test(cell)) spellings.hundreds = cell;
  if (!/^[-+]?\d+[.,]\d+(e[-+]?\d+)?$/i.test(cell)) return;
  const separator = cell.includes(',') ? 'comma' : 'point';
  const examples = /^[-+]?[1-9]\d{0,2}[.,]\d{3}$/.test(cell) ? spellings.unclear : spellings.decimal;
  examples[separator] = cell;
  if (separator === 'comma') row[spellings.column] = cell.replace(',', '.');
}

/**
 * Throws ProgramError if a separator may stand for thousands, which only the other numbers can tell.
 * @param all the columns of one or more files that hold the same quantity
 */
export function refuseUnclearNumbers(all: readonly NumberSpellings[]): void {
  const hasDecimals = all.some(({ decimal }) => (decimal.point ?? decimal.comma) !== undefined);
  for (const [separator, other] of [
    ['point', 'comma'],
    ['comma', 'point'],
  ] as const) {
    const doubtIn = ({ decimal, unclear, hundreds }: NumberSpellings) =>
      decimal[other] ?? unclear[other] ?? (hasDecimals ? undefined : hundreds);
    const anyDoubting = all.find(doubtIn);
    for (const own of all) {
      // Files may come from different locales, so other files cast no doubt on one that shows its decimal separator.
      const doubting = own.decimal[separator] === undefined ? anyDoubting : own;
      const doubt = doubting && doubtIn(doubting);
      const cell = own.unclear[separator];
      if (doubt === undefined || cell === undefined) continue;
      const elsewhere = doubting === own ? ' and' : `, and column ${own.column} of ${own.file} has`;
      const problem = `column ${doubting!.column} of ${doubting!.file} has ${doubt}${elsewhere} ${cell}, whose ${separator} may separate thousands or decimals`;
      const advice =
        'save the numbers with no separator for thousands, and all with the same decimal separator and number of decimals';
      throw new ProgramError('badData', `${problem}; ${advice}`);
    }
  }
}

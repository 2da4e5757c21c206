import { ProgramError } from '../../errors/program-error.ts';

/**
 * Reads the numbers of one column in a file with semicolons. `convert` replaces a row's decimal comma. `finish` throws
 * if the file's separators may stand for thousands, which only the whole column can tell.
 */
export function decimalCommas(file: string, column: string) {
  const seen: Partial<Record<'hundreds' | 'thousands' | 'thousandsByPoint' | 'comma' | 'fraction', string>> = {};
  const refusal = (cells: string, separator: string) =>
    new ProgramError(
      'badData',
      `column ${column} of ${file} has ${cells}, whose ${separator} may separate thousands or decimals; save the numbers with no separator for thousands, and all with the same number of decimals`,
    );
  return {
    convert: (row: Record<string, string>): void => {
      const cell = row[column]?.trim() ?? '';
      if (/^[-+]?\d{3}$/.test(cell)) seen.hundreds = cell;
      else if (/^[-+]?[1-9]\d{0,2}[.,]\d{3}$/.test(cell)) seen.thousands = cell;
      else if (/\d[.,]\d/.test(cell)) seen.fraction = cell;
      if (cell === seen.thousands && cell.includes('.')) seen.thousandsByPoint = cell;
      if (/^[-+]?\d+,\d+(e[-+]?\d+)?$/i.test(cell)) row[column] = (seen.comma = cell).replace(',', '.');
      if (seen.comma && seen.thousandsByPoint) throw refusal(`${seen.comma} and ${seen.thousandsByPoint}`, 'point');
    },
    finish: (): void => {
      const { hundreds, thousands, fraction } = seen;
      if (hundreds && thousands && !fraction)
        throw refusal(`${hundreds} and ${thousands}`, thousands.includes('.') ? 'point' : 'comma');
    },
  };
}

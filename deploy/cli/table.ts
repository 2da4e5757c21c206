/** Text stands in the last column; numbers end below one another. */
export function table(rows: readonly (readonly string[])[]): string[] {
  const widths = (rows[0] ?? []).map((_, column) => Math.max(...rows.map((row) => row[column]?.length ?? 0)));
  return rows.map((row) => {
    const cells = row.map((cell, column) => (column < row.length - 1 ? cell.padStart(widths[column] ?? 0) : cell));
    return `  ${cells.join('  ')}`.trimEnd();
  });
}

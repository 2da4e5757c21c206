/*
 * A job's status, its events and the operator's log have more readers than its data. An error therefore marks whatever
 * it takes from a row as a quotation, and is a complete message without it. The mark is part of the text, because
 * messages cross threads, ranks and caches as strings.
 */

/** Marks text from the data, for the end of a clause. The result begins with a space, and has one line. */
export function quotation(text: string): string {
  const unmarked = text.replaceAll('⟪', '«').replaceAll('⟫', '»');
  return ` ⟪${unmarked.replaceAll(/\p{Cc}+/gu, ' ')}⟫`;
}

/** Removes the quotations, also one that has lost its beginning or its end because `text` was cut. */
export function withoutQuotations(text: string): string {
  const [beforeFirst = '', ...opened] = text.split(/ ?⟪/);
  const afterEnd = (part: string) => part.slice(part.indexOf('⟫') + 1);
  const afterQuotations = opened.map((part) => (part.includes('⟫') ? afterEnd(part) : afterLine(part)));
  return afterEnd(beforeFirst) + afterQuotations.join('');
}

export const quotationsIn = (text: string): string[] => text.match(/⟪[^⟪⟫]*⟫/g) ?? [];

const afterLine = (text: string): string => (text.includes('\n') ? text.slice(text.indexOf('\n')) : '');

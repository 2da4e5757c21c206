/**
 * The parts that the figures share. A figure has its own background and no CSS, so it looks the same on light and dark
 * pages, and in librsvg.
 */
import { writeFileSync } from 'node:fs';

export const width = 880;

export const colors = {
  background: '#ffffff',
  ink: '#1f2530',
  quiet: '#59616e',
  rule: '#d8dce2',
  backward: '#c8651b',
  forward: '#14748a',
  idle: '#f4d9d6',
  firstLayers: '#4a3aa8',
  lastLayers: '#b9b1ea',
  withoutRecycling: '#d8dce2',
};

export const round = (value: number) => Number(value.toFixed(1));

export function text(x: number, y: number, content: string, attributes = ''): string {
  const fill = attributes.includes('fill=') ? '' : ` fill="${colors.ink}"`;
  return `<text x="${round(x)}" y="${round(y)}"${fill} ${attributes}>${content}</text>`;
}

export const note = (x: number, y: number, content: string, attributes = '') =>
  text(x, y, content, `font-size="13" fill="${colors.quiet}" ${attributes}`);

export const box = (fromX: number, toX: number, y: number, boxHeight: number, fill: string) =>
  `<rect x="${round(fromX)}" y="${y}" width="${round(Math.max(1, toX - fromX))}" height="${boxHeight}" fill="${fill}"/>`;

export function heading(y: number, title: string, subtitle: string): string[] {
  return [text(20, y, title, 'font-size="17" font-weight="700"'), note(20, y + 20, subtitle)];
}

/** Writes `docs/figures/NAME.svg`. */
export function writeFigure(name: string, height: number, content: readonly string[]): void {
  const figure = [
    `<svg xmlns="http://www.w3.org/2000/svg" width="${width}" height="${height}" viewBox="0 0 ${width} ${height}" font-family="system-ui, 'Segoe UI', 'DejaVu Sans', sans-serif" font-size="15">`,
    `<rect x="0.5" y="0.5" width="${width - 1}" height="${height - 1}" rx="8" fill="${colors.background}" stroke="${colors.rule}"/>`,
    ...content,
    '</svg>',
  ];
  writeFileSync(new URL(`../../../docs/figures/${name}.svg`, import.meta.url), `${figure.join('\n')}\n`);
}

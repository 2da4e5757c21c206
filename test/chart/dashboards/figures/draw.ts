/**
 * Renders the output of record.ts: `npx node test/chart/dashboards/figures/draw.ts run.json` writes
 * docs/figures/dashboard-*.svg.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { colors, text } from './paint.ts';
import type { Recording } from './recording.ts';
import { bars, numbers } from './stat.ts';
import { table } from './table.ts';
import { overTime, type Size } from './time-series.ts';

/** Size of one column (of 24) and one row of a dashboard, and the gap between panels, in pixels. */
const cell = { width: 50, height: 34, gap: 8 };
const head = 52;
const foot = 34;
const titleHeight = 30;

function content(panelData: Recording['panels'][number], recording: Recording, size: Size): string | Promise<string> {
  const { type } = panelData.panel;
  switch (type) {
    case 'stat':
      return numbers(panelData, size);
    case 'timeseries':
      return overTime(panelData, recording, size);
    case 'bargauge':
      return bars(panelData, size);
    case 'table':
      return table(panelData, size);
    default:
      throw new Error(`unsupported panel type ${type}`);
  }
}

async function svg(recording: Recording): Promise<string> {
  const { title, variables, panels, from, to } = recording;
  const width = 24 * cell.width + cell.gap;
  const rows = Math.max(...panels.map(({ panel: { gridPos } }) => gridPos.y + gridPos.h));
  const height = head + rows * cell.height + foot;
  const minutes = Math.round((to - from) / 60);
  const drawn: string[] = [];
  for (const panelData of panels) {
    const { panel } = panelData;
    const { x, y, w, h } = panel.gridPos;
    const size = { width: w * cell.width - cell.gap, height: h * cell.height - cell.gap };
    drawn.push(
      `<g transform="translate(${x * cell.width + cell.gap} ${head + y * cell.height})">`,
      `<rect width="${size.width}" height="${size.height}" rx="6" fill="${colors.panel}" stroke="${colors.border}"/>`,
      text(12, 21, panel.title, 13, colors.text, ' font-weight="600"'),
      `<g transform="translate(0 ${titleHeight})">`,
      await content(panelData, recording, { width: size.width, height: size.height - titleHeight }),
      '</g></g>',
    );
  }
  const note = `Rendered from the dashboard's queries over a ${minutes}-minute run without GPUs. Not a Grafana screenshot.`;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" width="${width}" height="${height}" viewBox="0 0 ${width} ${height}" font-family="Inter, system-ui, 'Segoe UI', 'DejaVu Sans', sans-serif">`,
    `<rect width="${width}" height="${height}" rx="10" fill="${colors.page}"/>`,
    text(16, 33, title, 18, colors.text, ' font-weight="600"'),
    text(width - 16, 33, variables, 13, colors.dim, ' text-anchor="end"'),
    ...drawn,
    text(16, height - 13, note, 12, colors.dim),
    '</svg>',
    '',
  ].join('\n');
}

const recordings = JSON.parse(readFileSync(process.argv[2] ?? 'run.json', 'utf8')) as Record<string, Recording>;
const write = async (name: string, recording: Recording) =>
  writeFileSync(
    path.resolve(import.meta.dirname, `../../../../docs/figures/dashboard-${name}.svg`),
    await svg(recording),
  );
for (const [name, recording] of Object.entries(recordings)) await write(name, recording);

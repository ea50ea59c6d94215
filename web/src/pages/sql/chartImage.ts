// Draws a chart as a PNG or SVG file, in the colours of the current theme.

import type { EChartsOption } from "echarts";
import { init, use } from "echarts/core";
import { SVGRenderer } from "echarts/renderers";
import type { Size } from "../../lib/hooks";
import { themeValue } from "../../lib/theme";
import { chartTheme } from "../../ui/Chart";

use(SVGRenderer);

/** `size` is in CSS pixels. A PNG has two pixels for each, so that it stays sharp in print. */
export async function chartImage(option: EChartsOption, format: "png" | "svg", size: Size): Promise<Blob> {
  const canvas = document.createElement("canvas");
  const chart =
    format === "png"
      ? init(canvas, chartTheme(), { ...size, devicePixelRatio: 2 })
      : // The reader of an SVG file does not have the console's font.
        init(
          null,
          { ...chartTheme(), textStyle: { fontFamily: "sans-serif" } },
          { ...size, renderer: "svg", ssr: true },
        );
  try {
    chart.setOption({
      ...option,
      animation: false,
      useUTC: true,
      tooltip: undefined,
      backgroundColor: themeValue("surface"),
    });
    if (format === "svg") return new Blob([chart.renderToSVGString()], { type: "image/svg+xml" });
    const image = await new Promise<Blob | null>((resolve) => canvas.toBlob(resolve));
    if (!image) throw new Error("The browser cannot create the image. Save it as SVG instead.");
    return image;
  } finally {
    chart.dispose();
  }
}

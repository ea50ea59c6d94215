// The module that places.plugin.ts generates.

declare module "virtual:places" {
  export const CELL_DEGREES: number;
  /**
   * `cities` has the large places, and `towns_COLUMN_ROW` the others of one cell, counted from the south-west. Each
   * line has a name, a latitude and a longitude, separated by tabs. The largest place is first.
   */
  export const groups: Record<string, () => Promise<{ default: string }>>;
}

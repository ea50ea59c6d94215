// The arguments and results of the routes `comparison` and `calibrations`.

/** The hours to compare. */
export type Choice = {
  site_id: string;
  parameter: string;
  /** The first and the last day in `tz`, as `2024-06-01`, or empty for no limit. */
  from: string;
  to: string;
  tz: string;
  reference_table: string;
  /** Without it, the node suggests one. */
  reference_site?: string;
};

/** Values are in `unit`. */
export interface Pairs {
  unit: string;
  candidates: Candidate[];
  reference_site: string | null;
  hours: Hour[];
  is_truncated: boolean;
  /** The least-squares line `reference = intercept + slope × raw`. */
  fit: Line | null;
  raw: Agreement | null;
  corrected: Agreement | null;
  fitted: Agreement | null;
}

export interface Candidate {
  site_id: string;
  site_name: string | null;
  distance_km: number | null;
}

interface Hour {
  utc_s: number;
  raw: number;
  corrected: number | null;
  reference: number | null;
}

interface Agreement {
  pairs: number;
  r2: number | null;
  rmse: number;
}

export interface Line {
  intercept: number;
  slope: number;
  humidity_slope: number | null;
}

/** A row of `TABLE_calibrations`. Only a linear model has a line. */
export interface Stored extends Line {
  site_id: string | null;
  from_utc: string | null;
  to_utc: string | null;
  model: string;
  raw_min: number | null;
  raw_max: number | null;
  reference_table: string | null;
  reference_site: string | null;
  note: string | null;
  make: string | null;
  /** Null unless its values have an interval. */
  error_high: number | null;
  /** The sites at which it has become worse than none. */
  worse_at: string[];
}

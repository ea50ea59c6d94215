/*
 * Sorts some functions of `overlay` by name, so that the instances of a generic function are adjacent and compress well.
 *
 * Only code that rarely runs, or that runs for a whole batch, may be listed. The rest keeps the compiler's order, in which a
 * function is near its callers. This saves 1.7 MB after gzip. LLD's --bp-compression-sort saves more, but slows writes by 10%.
 */
SECTIONS {
    .text.sorted : {
        *(SORT_BY_NAME(.text.*Debug*))
        *(SORT_BY_NAME(.text.*sqlparser*))
        *(SORT_BY_NAME(.text.*5slice4sort*))
        *(SORT_BY_NAME(.text.*arrow_*))
        *(SORT_BY_NAME(.text.*datafusion_functions*))
        *(SORT_BY_NAME(.text.*parquet*))
    }
} INSERT AFTER .text;

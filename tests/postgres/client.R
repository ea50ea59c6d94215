# Checks DBI and dbplyr, and writes the result of each FILE to FILE.csv. Arguments: HOST PORT FAILING_SQL [FILE...]
Sys.setenv(TZ = "UTC")
# dbplyr warns that this driver uses its older interface.
options(rlib_warning_verbosity = "quiet")
suppressMessages({ library(DBI); library(dplyr) })
arguments <- commandArgs(trailingOnly = TRUE)
connection <- dbConnect(RPostgreSQL::PostgreSQL(), host = arguments[1], port = arguments[2], user = "analyst", dbname = "overlay")

stopifnot(identical(dbListTables(connection), "observations"), dbExistsTable(connection, "observations"))
stopifnot("aqi" %in% dbListFields(connection, "observations"))
# This driver's dbGetQuery turns every error into a warning.
stopifnot(grepl("zero", tryCatch(dbSendQuery(connection, arguments[3]), error = conditionMessage)))

# dbplyr's translation must agree with dplyr on the same rows.
rows <- tbl(connection, "observations") %>% filter(aqi > 20, grepl("^O", parameter)) %>% select(category, concentration)
summary <- . %>% group_by(category) %>%
  summarise(n = n(), middle = median(concentration, na.rm = TRUE), spread = round(sd(concentration, na.rm = TRUE), 3)) %>%
  arrange(category) %>% collect() %>% as.data.frame()
remote <- summary(rows)
stopifnot(nrow(remote) > 0, all.equal(remote, summary(collect(rows))))

for (file in arguments[-(1:3)]) {
  result <- dbGetQuery(connection, paste(readLines(file), collapse = "\n"))
  result[] <- lapply(result, function(column) if (inherits(column, "POSIXct")) format(column, "%Y-%m-%dT%H:%M:%SZ") else column)
  write.csv(result, paste0(file, ".csv"), row.names = FALSE, na = "")
}

import java.math.BigDecimal;
import java.nio.file.*;
import java.sql.*;
import java.util.StringJoiner;

/** Checks pgjdbc, and writes the result of each FILE to FILE.RUN.csv. Arguments: URL FAILING_SQL SLOW_SQL [FILE...] */
public class Client {
    /** The driver switches to the binary format at the sixth execution. */
    static final int EXECUTIONS = 7;

    public static void main(String[] arguments) throws Exception {
        java.util.TimeZone.setDefault(java.util.TimeZone.getTimeZone("America/Los_Angeles"));
        try (Connection connection = DriverManager.getConnection("jdbc:" + arguments[0])) {
            Statement plain = connection.createStatement();
            expect(true, connection.isValid(0));
            expect("TimeZone\n\"America/Los_Angeles\"\n", csv(plain.executeQuery("SHOW timezone")));
            checkParameters(connection);
            checkMetadata(connection.getMetaData());
            expect("22012", sqlState(plain, arguments[1]));

            connection.setAutoCommit(false);
            plain.setFetchSize(1000);
            expect(2501L, csv(plain.executeQuery("SELECT * FROM generate_series(1, 2500)")).lines().count());
            expect("22012", sqlState(plain, arguments[1]));
            connection.rollback();
            connection.setAutoCommit(true);

            plain.execute("SET TIME ZONE 'UTC'");
            plain.setQueryTimeout(1);
            expect("57014", sqlState(plain, arguments[2]));
            for (int index = 3; index < arguments.length; index++) {
                PreparedStatement statement = connection.prepareStatement(Files.readString(Path.of(arguments[index])));
                for (int run = 0; run < EXECUTIONS; run++) {
                    Files.writeString(Path.of(arguments[index] + "." + run + ".csv"), csv(statement.executeQuery()));
                }
            }
        }
    }

    static void checkParameters(Connection connection) throws SQLException {
        PreparedStatement statement = connection.prepareStatement(
            "SELECT ? AS a, ? AS b, ? AS c, ?::numeric(9, 2) AS d, t::date = ? AS e, t = ? AS f, t, 'a b' = ANY(?) AS g "
            + "FROM (SELECT TIMESTAMPTZ '2020-08-11 01:00:00+00' AS t) s");
        for (int run = 0; run < EXECUTIONS; run++) {
            statement.setInt(1, run);
            statement.setDouble(2, 100.5);
            statement.setString(3, "it's");
            statement.setBigDecimal(4, new BigDecimal("-12345.05"));
            statement.setDate(5, Date.valueOf("2020-08-10"));
            statement.setTimestamp(6, Timestamp.valueOf("2020-08-10 18:00:00"));
            statement.setArray(7, connection.createArrayOf("text", new String[] {"a b", "c"}));
            String row = run + ",100.5,it's,-12345.05,true,true,2020-08-11T01:00:00Z,true\n";
            expect("a,b,c,d,e,f,t,g\n" + row, csv(statement.executeQuery()).replace("\"", ""));
        }
    }

    static void checkMetadata(DatabaseMetaData metadata) throws SQLException {
        ResultSet tables = metadata.getTables(null, "public", "%", new String[] {"TABLE"});
        expect(true, tables.next() && tables.getString("TABLE_NAME").equals("observations") && !tables.next());
        ResultSet columns = metadata.getColumns(null, null, "observations", "aqi");
        expect(true, columns.next() && columns.getInt("DATA_TYPE") == Types.SMALLINT && !columns.next());
    }

    static String sqlState(Statement statement, String sql) {
        try (ResultSet rows = statement.executeQuery(sql)) {
            while (rows.next()) {}
            return "success";
        } catch (SQLException error) {
            return error.getSQLState();
        }
    }

    static String csv(ResultSet rows) throws SQLException {
        int count = rows.getMetaData().getColumnCount();
        StringJoiner header = new StringJoiner(",", "", "\n");
        for (int column = 1; column <= count; column++) header.add(rows.getMetaData().getColumnName(column));
        StringBuilder text = new StringBuilder(header.toString());
        while (rows.next()) {
            for (int column = 1; column <= count; column++) {
                Object value = rows.getObject(column);
                if (value instanceof Timestamp time) value = time.toInstant();
                if (value != null) text.append('"' + value.toString().replace("\"", "\"\"") + '"');
                text.append(column < count ? ',' : '\n');
            }
        }
        return text.toString();
    }

    static void expect(Object expected, Object actual) {
        if (!expected.equals(actual)) throw new AssertionError("expected " + expected + ", found " + actual);
    }
}

import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;

/** Browses Overlay's metadata through JDBC, as SQL tools do, and prints it: `java -cp DRIVER.jar Browse.java URL`. */
public class Browse {
    public static void main(String[] arguments) throws SQLException {
        try (Connection connection = DriverManager.getConnection(arguments[0])) {
            DatabaseMetaData about = connection.getMetaData();
            System.out.println("product " + about.getDatabaseProductName());
            print("catalog", about.getCatalogs(), "TABLE_CAT");
            print("schema", about.getSchemas(), "TABLE_SCHEM");
            print("type of tables", about.getTableTypes(), "TABLE_TYPE");
            print("table", about.getTables(null, null, "obs%", null), "TABLE_NAME");
            print("column", about.getColumns(null, null, "observations", null), "COLUMN_NAME");
            print("type", about.getTypeInfo(), "TYPE_NAME");
            String sql = "SELECT count(*) AS n FROM observations WHERE parameter = ?";
            try (PreparedStatement statement = connection.prepareStatement(sql)) {
                statement.setString(1, "PM2.5");
                print("count", statement.executeQuery(), "n");
            }
        }
    }

    private static void print(String label, ResultSet rows, String column) throws SQLException {
        try (rows) {
            while (rows.next()) {
                System.out.println(label + " " + rows.getString(column));
            }
        }
    }
}

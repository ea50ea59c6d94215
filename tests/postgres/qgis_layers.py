"""Prints the tables, columns and rows that QGIS shows. Run it with the Python that has `qgis`. Argument: URL"""

import os
import sys
from urllib.parse import urlsplit

os.environ["QT_QPA_PLATFORM"] = "offscreen"

from qgis.core import QgsApplication, QgsDataSourceUri, QgsFeatureRequest, QgsProviderRegistry, QgsVectorLayer


def main(url):
    uri = QgsDataSourceUri()
    uri.setConnection(url.hostname, str(url.port), "overlay", url.username, url.password or "")
    connection = QgsProviderRegistry.instance().providerMetadata("postgres").createConnection(uri.uri(False), {})
    print(connection.schemas(), sorted((table.tableName(), table.primaryKeyColumns()) for table in connection.tables("public")))
    for schema, table, key in [("public", "air", ""), ("public", "high", "site"), ("", "(SELECT site, n FROM air)", "site")]:
        uri.setDataSource(schema, table, None, "", key)
        layer = QgsVectorLayer(uri.uri(False), "layer", "postgres")
        assert layer.isValid(), table
        print([(field.name(), field.typeName()) for field in layer.fields()], layer.featureCount())
        print(sorted(str(feature.attributes()) for feature in layer.getFeatures()))
        print([feature["site"] for feature in layer.getFeatures(QgsFeatureRequest().setFilterExpression("site = 'San Jose'"))])
        print(all(layer.getFeature(feature.id()).attributes() == feature.attributes() for feature in layer.getFeatures()))
        print(sorted(layer.uniqueValues(layer.fields().indexOf("site"))))


application = QgsApplication([], False)
application.initQgis()
main(urlsplit(sys.argv[1]))
application.exitQgis()

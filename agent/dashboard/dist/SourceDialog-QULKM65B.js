import{c as o}from"/assets/chunk-SJFIFP7N.js";import"/assets/chunk-O6ZJLHVD.js";import"/assets/chunk-TP5UBG2G.js";export{o as SourceDialog};
